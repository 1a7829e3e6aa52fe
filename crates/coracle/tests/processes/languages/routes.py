

# Appended to the Python template.
import os

from flask import render_template_string, request


@app.post("/echo")
def echo():
    return request.get_data()


@app.get("/env")
def env():
    return render_template_string("{{ value }}", value=os.environ["GREETING"])


@app.get("/fail")
def fail():
    raise ValueError
