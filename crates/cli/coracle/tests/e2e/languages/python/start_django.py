"""Does what `django-admin startproject mysite .` does, from a wheel that is not installed."""

import re
import sys
import zipfile
from pathlib import Path

wheel = zipfile.ZipFile(sys.argv[1])
for name in wheel.namelist():
    if match := re.fullmatch("django/conf/project_template/(.*)-tpl", name):
        path = Path(match[1].replace("project_name", "mysite"))
        path.parent.mkdir(exist_ok=True)
        path.write_text(re.sub(r"{{ \w+ }}", "mysite", wheel.read(name).decode()))

with open("mysite/settings.py", "a") as settings:
    settings.write('DATABASES["default"]["NAME"] = "/data/db.sqlite3"\n')
    settings.write('STATIC_ROOT = BASE_DIR / "collected"\n')
