"""Batches on nodes with little memory for responses."""

import contextlib
import unittest

from nodes import Cluster
from test_python_functions import Client

# isort: split
from quoring import TooLarge, ops


class LittleMemory(unittest.TestCase):
    def test_a_batch_that_reads_what_it_deletes_loses_nothing(self):
        cluster = self.enterContext(contextlib.closing(Cluster(flags=["--memory", "256MiB"])))
        db = self.enterContext(Client(cluster.urls, timeout=60))
        rows = [str(number) for number in range(300)]
        db.batch(*(ops.put(("t", row, "c"), row) for row in rows))
        results = db.batch(*(op("t", row) for row in rows for op in (ops.row, ops.delete_row)))
        self.assertEqual(([it.columns["c"].text for it in results[::2]], db.count(table="t")), (rows, 0))

        keys = [f"large/{number}" for number in range(70)]
        for key in keys:
            db.put(key, b"x" * 10**6)
        self.assertRaises(TooLarge, db.batch, *(op(key) for key in keys for op in (ops.get, ops.delete)))
        self.assertEqual(db.count("large/"), len(keys))
