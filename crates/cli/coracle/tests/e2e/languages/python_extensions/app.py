import fastapi
import pydantic

app = fastapi.FastAPI()


class Item(pydantic.BaseModel):
    name: str
    count: int = pydantic.Field(gt=0)


@app.get("/")
def index():
    return "ok"


@app.post("/twice")
def twice(item: Item) -> Item:
    return Item(name=item.name, count=item.count * 2)
