"""The client for asyncio. `tools/sync_twin.py` generates the blocking client in `_sync` from this package.

This package and the native module only convert arguments and results, and wait; all decisions are made in the Rust
client.
"""
