"""Transactions of the wheel tikv-client over nine regions. Arguments: the members of placement."""

import os
import sys

from tikv_client import TransactionClient

client = TransactionClient.connect(sys.argv[1:])
for pessimistic in (False, True):
    keys = [b"k%03d" % number for number in range(int(pessimistic), 200, 10)]
    before = client.current_timestamp()
    transaction = client.begin(pessimistic=pessimistic)
    for key in keys:
        transaction.put(key, key)
    transaction.commit()
    # This client hands a lock to its user after a few tries; the commit of the other keys may be on its way.
    for attempt in range(100):
        try:
            found = client.snapshot(client.current_timestamp(), pessimistic=False).batch_get(keys)
            break
        except Exception as error:
            if "lock" not in str(error).lower():
                raise
    assert sorted(found) == [(key, key) for key in keys], found
    assert client.snapshot(before, pessimistic=False).get(keys[-1]) is None

# The wheel's threads can still call into Python while the interpreter shuts down, which crashes it.
os._exit(0)
