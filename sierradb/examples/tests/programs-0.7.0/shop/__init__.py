"""An example shop with three projections and a process manager. Run it with `python3 -m shop`."""
