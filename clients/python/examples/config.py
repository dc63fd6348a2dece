"""Live configuration: prints the keys below `config/` whenever they change."""

from quoring import Client

with Client(discover=True) as db, db.mirror("config/") as config:
    for settings in config.changes():
        print(*(f"{key}={entry.text}" for key, entry in settings.items()), flush=True)
