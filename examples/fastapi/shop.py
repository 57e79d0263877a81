import os
from contextlib import asynccontextmanager

from fastapi import FastAPI
from pydantic import BaseModel
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import recovery

URL = os.environ.get("SHOP_DATABASE", "sqlite+aiosqlite:///shop.db")
engine = create_async_engine(URL)
Session = async_sessionmaker(engine)
queue = recovery.AsyncQueue.open(URL, principal="shop")  # connects at its first call


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Order(Base):
    __tablename__ = "orders"
    email: Mapped[str]
    quantity: Mapped[int]


class StockChange(Base):
    __tablename__ = "stock_changes"
    quantity: Mapped[int]


class Purchase(BaseModel):
    email: str
    quantity: int


class Mail(BaseModel):
    to: str
    text: str


app = recovery.App()


@app.handler("stock")
async def take_from_stock(purchase: Purchase, claim: recovery.Claim) -> None:
    mail = Mail(to=purchase.email, text=f"Your {purchase.quantity} items are on their way.")
    async with Session.begin() as session:
        session.add(StockChange(quantity=-purchase.quantity))
        await session.flush()
        await queue.on(session).finish(claim, None, then=[recovery.Message("mail", mail)])


@app.handler("mail", slots=50, timeout_seconds=30)
async def send_mail(mail: Mail) -> None:
    print(f"To {mail.to}: {mail.text}")  # call your mail provider here


@app.on_stop
async def disconnect() -> None:
    await queue.close()
    await engine.dispose()


@asynccontextmanager
async def lifespan(api: FastAPI):
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    yield
    await disconnect()


api = FastAPI(lifespan=lifespan)


@api.post("/orders")
async def place_order(purchase: Purchase) -> dict[str, str]:
    async with Session.begin() as session:
        session.add(Order(email=purchase.email, quantity=purchase.quantity))
        ack = await queue.on(session).send("stock", purchase, reply_to=None)
    return {"task": ack.task_id}
