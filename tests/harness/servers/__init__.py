"""The servers that tests run beside HeroCtl: S3 stores, proxies and stand-ins."""
