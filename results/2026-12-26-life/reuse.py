#!/usr/bin/env python3
"""Compares the ways to get the next segment, with three durable writers: reuse.py FOLDER"""
import ctypes, mmap, os, sys, tempfile, time
from concurrent.futures import ThreadPoolExecutor

SIZE, ZERO_RANGE = 64 << 20, 0x10
fallocate = ctypes.CDLL(None).fallocate
block = mmap.mmap(-1, 1 << 20)
block.write(os.urandom(1 << 20))


def segment(path, way, size):
    if way == "remove":
        os.remove(path)
    file = os.open(path, os.O_CREAT | os.O_RDWR | os.O_DIRECT | os.O_DSYNC)
    if way in ("remove", "zero range"):
        mode = ZERO_RANGE * (way == "zero range")
        assert fallocate(file, mode, ctypes.c_long(0), ctypes.c_long(SIZE)) == 0
    if way == "read, overwrite":
        with mmap.mmap(-1, 1 << 20) as old:
            [os.preadv(file, [old], at) for at in range(0, SIZE, 1 << 20)]
    os.fsync(file)
    for at in range(0, SIZE, size):
        os.pwrite(file, memoryview(block)[:size], at)
    os.close(file)


def run(way, size):
    began = time.time()
    writer = lambda name: [segment(f"{folder}/{name}{n}", way, size) for n in range(2)]
    list(ThreadPoolExecutor(3).map(writer, "abc"))
    return round(6 * SIZE / 1e6 / (time.time() - began))


with tempfile.TemporaryDirectory(dir=sys.argv[1]) as folder:
    run("overwrite", 1 << 20)
    for size in [32 << 10, 1 << 20] * 3:
        ways = "overwrite", "read, overwrite", "zero range", "remove"
        print(size, "MB/s:", {way: run(way, size) for way in ways}, flush=True)
