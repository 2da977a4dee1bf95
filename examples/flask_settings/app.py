"""A web shop whose limits are settings of the cluster: run `gunicorn`. See README.md."""

from flask import Flask

from heroctl_core import Client

app = Flask(__name__)
cp = Client()
# Load the cache once, before gunicorn forks. Each worker then keeps its own copy current.
settings = cp.settings.follow()


@app.get("/order/<int:quantity>")
def place_order(quantity: int) -> tuple[str, int]:
    """Check the order against the cached limit, without waiting for the cluster."""
    limit = settings.get_value("shop/max-items", 100)
    if quantity > limit:
        return f"at most {limit} items\n", 400
    return f"ordered: {quantity}\n", 200
