"""Creates a schema from models, and prints what Alembic's autogenerate finds: first nothing, then one change of each model."""

import enum

import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.dialects import postgresql

Role = enum.Enum("Role", "reader writer")
models = sa.MetaData()
sa.Table(
    "users",
    models,
    sa.Column("id", sa.BigInteger, sa.Identity(), primary_key=True),
    sa.Column("name", sa.String(40), nullable=False, unique=True, comment="login"),
    sa.Column("role", sa.Enum(Role), server_default="reader"),
    sa.Column("active", sa.Boolean, server_default=sa.true()),
    sa.Column("created", sa.DateTime(timezone=True), server_default=sa.func.now()),
    sa.Column("settings", postgresql.JSONB, server_default="{}"),
    sa.Index("users_lower", sa.text("lower(name::text)")),
)
sa.Table(
    "posts",
    models,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("author", sa.ForeignKey("users.id", ondelete="CASCADE"), index=True),
    sa.Column("score", sa.Numeric(6, 2), sa.CheckConstraint("score >= 0"), server_default="0"),
    sa.Column("tags", postgresql.ARRAY(sa.Text)),
    sa.UniqueConstraint("author", "score", name="once"),
)

with sa.create_engine("postgresql+psycopg://").begin() as connection:
    models.create_all(connection)
    context = MigrationContext.configure(connection, opts={"compare_server_default": True})
    assert compare_metadata(context, models) == []
    change = Operations(context)
    change.alter_column("users", "name", type_=sa.String(50))
    change.drop_constraint("once", "posts")
    print([found[0][0] if isinstance(found, list) else found[0] for found in compare_metadata(context, models)])
