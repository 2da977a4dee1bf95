"""The holder's side of distributed locks: acquisition, renewal, release and elections."""
