from flask import Flask

app = Flask(__name__)


@app.get("/")
def index():
    return "Hello from Python\n"


@app.get("/hello/<name>")
def hello(name):
    return {"hello": name}
