"""`SnapshotHooks.sqlite` beside the open connections of real SQLAlchemy, Alembic and Django.

Only `scripts/test --system` installs them, and Django's settings are global, so each start of the
service is a process. It has one file for each library, because their imports take most of the time.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import textwrap
from dataclasses import dataclass
from pathlib import Path

import pytest

from heroctl_core import generate_key_file
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S
from tests.harness.worker_nodes import stop_node

pytestmark = pytest.mark.system

# Each library has two migrations. The second adds a column by rebuilding the table.
FILES = {
    "hooks.py": """
from heroctl_core import SnapshotHooks

DJANGO = SnapshotHooks.sqlite("django", "django.db")
ALCHEMY = SnapshotHooks.sqlite("alchemy", "alchemy.db")
""",
    "shop/__init__.py": "",
    "shop/models.py": """
from django.db import models

class Order(models.Model):
    item = models.TextField()
""",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001.py": """
from django.db import migrations, models

class Migration(migrations.Migration):
    fields = [("id", models.BigAutoField(primary_key=True)), ("item", models.TextField())]
    operations = [migrations.CreateModel("Order", fields)]
""",
    "shop/migrations/0002.py": """
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("shop", "0001")]
    operations = [migrations.AddField("Order", "price", models.IntegerField(db_default=0))]
""",
    "revisions/env.py": """
from alembic import context
from service import Base, engine

with engine.begin() as connection:
    context.configure(connection, target_metadata=Base.metadata)
    context.run_migrations()
""",
    "revisions/versions/0001.py": """
from alembic import op
from sqlalchemy import Column, Integer, String

revision, down_revision = "0001", None

def upgrade():
    item = Column("item", String, nullable=False)
    op.create_table("orders", Column("id", Integer, primary_key=True), item)
""",
    "revisions/versions/0002.py": """
from alembic import op
from sqlalchemy import Column, Integer

revision, down_revision = "0002", "0001"

def upgrade():
    with op.batch_alter_table("orders", recreate="always") as table:
        table.add_column(Column("price", Integer))
""",
    "service.py": """
import os
import alembic.command, alembic.config, django, heroctl_core, hooks
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from sqlalchemy import create_engine, inspect, select, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

settings.configure(
    INSTALLED_APPS=["shop"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}},
)
django.setup()
from shop.models import Order as DjangoOrder

class Base(DeclarativeBase):
    pass

class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]

ALEMBIC = alembic.config.Config()
ALEMBIC.set_main_option("script_location", "revisions")

# The session has one connection, and the pool two more. All are open before HeroCtl starts, and
# have a temporary table, which a connection that the library has replaced would lack.
engine = create_engine("sqlite:///alchemy.db", pool_size=3, max_overflow=0)
session = Session(engine.connect())
session.execute(text("pragma journal_mode=wal")).close()  # Django keeps its rollback journal.
connection.cursor().execute("create temp table original (x)")
with engine.connect() as first, engine.connect() as second:
    for each in (session, first, second):
        each.execute(text("create temp table original (x)"))
session.commit()

def start(**options):
    options |= {"data_dir": "state", "key_file": "../key", "backup": "../backups"}
    options["wait_s"] = float(os.environ["WAIT_S"])
    if os.environ["ENTRY_POINT"] == "connect":
        return heroctl_core.connect(extensions=["hooks:DJANGO", "hooks:ALCHEMY"], **options)
    return heroctl_core.ControlPlane.open(extensions=[hooks.DJANGO, hooks.ALCHEMY], **options)

def migrate(revision):
    call_command("migrate", "shop", revision, verbosity=0)
    alembic.command.upgrade(ALEMBIC, revision)

def add(item):
    DjangoOrder.objects.create(item=item)
    session.add(Order(item=item))
    session.commit()

def expect(items, *, has_price=False):
    columns = ["id", "item", "price"] if has_price else ["id", "item"]
    assert [order.item for order in DjangoOrder.objects.order_by("id")] == items
    with connection.cursor() as cursor:
        cursor.execute("select * from original")
        table = connection.introspection.get_table_description(cursor, "shop_order")
        assert [column.name for column in table] == columns
    assert [order.item for order in session.scalars(select(Order).order_by(Order.id))] == items
    with engine.connect() as first, engine.connect() as second:
        for each in (session.connection(), first, second):
            each.execute(text("select * from original")).close()
            assert each.scalars(select(Order.item).order_by(Order.id)).all() == items
            assert [column["name"] for column in inspect(each).get_columns("orders")] == columns
    session.commit()
""",
}


@dataclass
class Service:
    """A service whose disk is `directory`. Its key and its backups are beside that."""

    directory: Path
    entry_point: str

    def install(self) -> None:
        for name, text in FILES.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)

    def run(self, code: str) -> None:
        """Run `code` with the names of service.py, and then stop the node of `connect`."""
        environment = {
            "PYTHONPATH": str(ROOT),
            "ENTRY_POINT": self.entry_point,
            "WAIT_S": str(DEADLINE_S),
        }
        try:
            result = subprocess.run(
                [sys.executable, "-c", f"from service import *\n{textwrap.dedent(code)}"],
                cwd=self.directory,
                env=os.environ | environment,
                capture_output=True,
                text=True,
                timeout=2 * DEADLINE_S,
            )
        finally:
            stop_node(self.directory / "state")
        assert result.returncode == 0, result.stderr

    def delete_databases(self) -> None:
        for path in self.directory.glob("*.db*"):
            path.unlink()


@pytest.fixture(params=["open", "connect"])
def service(request: pytest.FixtureRequest, tmp_path: Path) -> Service:
    generate_key_file(tmp_path / "key")
    (tmp_path / "backups").mkdir()
    service = Service(tmp_path / "disk", request.param)
    service.install()
    return service


def test_open_connections_see_an_online_restore(service: Service) -> None:
    service.run("""
        with start() as cp:
            migrate("0001")
            add("tea")
            cp.snapshot.save("saved.tar.gz")
            migrate("0002")
            add("milk")
            expect(["tea", "milk"], has_price=True)

            cp.snapshot.restore("saved.tar.gz", confirm_cluster="heroctl")
            expect(["tea"])

            migrate("0002")
            add("rice")
            cp.snapshot.save("later.tar.gz")
            expect(["tea", "rice"], has_price=True)
    """)


def test_a_lost_disk_and_lost_files_are_recovered(service: Service) -> None:
    """The libraries connect first, so HeroCtl finds files that exist and are empty."""
    service.run("""
        with start(recover=True):
            migrate("0001")
            add("tea")
    """)
    shutil.rmtree(service.directory)
    service.install()
    service.run("""
        with start(recover=True):
            expect(["tea"])
            migrate("0002")
            add("milk")
    """)
    service.delete_databases()
    service.run("""
        with start(recover=True) as cp:
            expect(["tea", "milk"], has_price=True)
            add("rice")
            cp.snapshot.save("saved.tar.gz")
    """)


def test_migration_does_not_look_like_a_loss(service: Service) -> None:
    service.run("""
        with start() as cp:
            migrate("0001")
            add("tea")
            cp.backups.run()
    """)
    service.run("""
        migrate("0002")
        add("rice")  # The copy lacks this row, so a load would remove it.
        with start() as cp:
            expect(["tea", "rice"], has_price=True)
            cp.backups.flush()
    """)
    assert not list(service.directory.glob("state/hooks/replaced-*"))


@pytest.mark.parametrize("service", ["open"], indirect=True)
def test_alembic_autogenerates_nothing_for_an_adopted_file(service: Service) -> None:
    service.run("""
        from sqlalchemy import Column, Integer
        Order.__table__.append_column(Column("price", Integer))
        with start() as cp:
            migrate("0002")
            cp.snapshot.save("saved.tar.gz")
            assert session.scalar(text("pragma application_id")), "the file was not adopted"
            alembic.command.check(ALEMBIC)
            cp.snapshot.restore("saved.tar.gz", confirm_cluster="heroctl")
            alembic.command.check(ALEMBIC)
    """)
