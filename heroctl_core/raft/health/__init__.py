"""Notice slow, stalled and diverging members, and wrong clocks."""
