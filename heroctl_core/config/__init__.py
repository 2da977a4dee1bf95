"""Node configuration: plain values (`model`) and loading them from server.yaml (`load`)."""
