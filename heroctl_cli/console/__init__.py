"""The web console that `heroctl ui` serves to the browser of the user who started it."""
