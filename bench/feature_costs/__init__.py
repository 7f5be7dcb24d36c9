"""The code of `bench/features`."""
