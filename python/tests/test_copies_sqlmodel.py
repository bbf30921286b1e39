"""SQLModel's objects, which are both mapped and pydantic models. It needs SQLAlchemy 2.0.14."""

from sqlmodel import Field, Session, SQLModel, create_engine

import weft_mesh as weft


class Hero(SQLModel, table=True):
    id: int = Field(primary_key=True)
    name: str


def test_sqlmodel_object_from_a_hit_is_updated_and_committed(cache, tmp_path):
    assert weft.ready()
    engine = create_engine(f"sqlite:///{tmp_path}/db")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Hero(id=1, name="Ada"))
    get = cache.cached(key="hero")(lambda session: session.get(Hero, 1))
    for name in ("Bob", "Eve", "Joe"):
        with Session(engine) as session:
            hero = get(session)
            assert (hero.model_dump(), hero.model_fields_set) == ({"id": 1, "name": "Ada"}, set())
            hero.sqlmodel_update({"name": name})
            session.add(hero)
            session.commit()
            session.refresh(hero)
            assert hero.name == name
    assert cache.stats().hits == 2
    engine.dispose()
