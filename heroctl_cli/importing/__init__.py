"""Convert the files of other tools to HeroCtl documents. These modules do no I/O."""
