"""Self-repair: verify what the recovery window depends on, and replace what is damaged or lost.

A copy with a problem counts for neither the 3-2-1 rule nor the recovery point. The history of
backup runs still shows the original result of its upload.
"""
