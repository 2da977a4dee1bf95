"""Scripted operators who follow what HeroCtl prints, or a runbook."""
