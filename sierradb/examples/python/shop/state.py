"""What the shop remembers between runs. Each projection keeps its own mark."""

import json
import os
import uuid
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Self


@dataclass
class State:
    shop: str  # part of every stream id and group name, so that shops can share a database
    database_id: str
    orders: int
    is_rebuilt: bool  # whether queries use the new revenue projection

    @classmethod
    def load_or_create(cls, folder: Path, database_id: str, orders: int) -> Self:
        path = folder / "state.json"
        if path.exists():
            return cls(**json.loads(path.read_text()))
        state = cls(uuid.uuid4().hex[:8], database_id, orders, is_rebuilt=False)
        state.save(folder)
        return state

    def save(self, folder: Path) -> None:
        with (folder / "state.new").open("w") as file:
            json.dump(asdict(self), file)
            file.flush()
            os.fsync(file.fileno())
        (folder / "state.new").replace(folder / "state.json")
