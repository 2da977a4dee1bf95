"""Read, compare, validate and write the resource documents used by `heroctl apply`."""
