"""The gunicorn configuration of this example."""

wsgi_app = "app:app"
workers = 4
preload_app = True
