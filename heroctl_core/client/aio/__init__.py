"""The client's services and transport. The blocking package is generated from the asyncio one."""
