"""Prints what Python's parsers read of DIR/values.yaml, .toml and .env, as JSON. usage: read.py DIR"""

import json
import sys
import tomllib

import dotenv
import yaml

DIR = sys.argv[1]
with open(f"{DIR}/values.yaml", encoding="utf-8", newline="") as file:
    read = {"PyYAML": yaml.safe_load(file)}
with open(f"{DIR}/values.toml", "rb") as file:
    read["tomllib"] = tomllib.load(file)
with open(f"{DIR}/values.env", encoding="utf-8", newline="") as file:
    read["python-dotenv"] = dict(dotenv.dotenv_values(stream=file))
print(json.dumps(read, default=repr))
