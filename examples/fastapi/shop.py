import os
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import recovery

URL = os.environ.get("SHOP_DATABASE", "sqlite+aiosqlite:///shop.db")
engine = create_async_engine(URL)
Session = async_sessionmaker(engine)
app = recovery.App(session=Session, principal="shop")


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


@app.task(queue="stock", session=True, reply_to=None)
async def take_from_stock(session, purchase: Purchase) -> None:
    session.add(StockChange(quantity=-purchase.quantity))
    await send_mail.send_async(purchase.email, f"Your {purchase.quantity} items are on their way.")  # in this session


@app.task(queue="mail", timeout_seconds=30, reply_to=None)
async def send_mail(to: str, text: str) -> None:
    print(f"To {to}: {text}")  # call your mail provider here


app.queue("mail", slots=50)


@app.on_stop
async def disconnect() -> None:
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
        ack = await take_from_stock.on(session).send(purchase)
    return {"task": ack.task_id}


async def find_task(task_id: str) -> recovery.Task:
    task = await app.get_async_queue().task(task_id, follow=True)
    if task is None:  # Also check that the task belongs to the user.
        raise HTTPException(404)
    return task


@api.get("/tasks/{task_id}")
async def show_status(task_id: str) -> dict[str, str]:
    task = await find_task(task_id)
    return {"state": task.state}


@api.delete("/tasks/{task_id}")
async def cancel_task(task_id: str) -> dict[str, bool]:
    task = await find_task(task_id)
    return {"cancelled": await app.get_async_queue().cancel(task.task_id)}
