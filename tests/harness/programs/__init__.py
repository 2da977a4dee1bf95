"""Programs that tests run in processes of their own, some of them on earlier releases."""
