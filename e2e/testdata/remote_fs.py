"""A FUSE client of a directory that acts like a file server with root_squash.

usage: remote_fs.py DIRECTORY MOUNTPOINT
Each mount has its own device and inode numbers and its own caches.
"""
import ctypes, os, sys
from fusepy import FUSE, Operations, fuse_get_context

libc = ctypes.CDLL(None)


class Remote(Operations):
    def __call__(self, op, path, *args):
        libc.setfsuid(0 if op in ("getattr", "statfs") else fuse_get_context()[0] or 65534)
        return super().__call__(op, sys.argv[1] + path, *args)

    def getattr(self, path, fh=None):
        st = os.lstat(path)
        return {key: getattr(st, key) for key in ("st_mode", "st_uid", "st_gid", "st_size", "st_nlink", "st_mtime")}

    def access(self, path, mode): os.stat(path + "/." if os.path.isdir(path) else path)
    def readdir(self, path, fh): return [".", ".."] + os.listdir(path)
    def open(self, path, flags): return os.open(path, flags & os.O_ACCMODE)
    def create(self, path, mode): return os.open(path, os.O_RDWR | os.O_CREAT, mode)
    def read(self, path, size, offset, fh): return os.pread(fh, size, offset)
    def write(self, path, data, offset, fh): return os.pwrite(fh, data, offset)
    def release(self, path, fh): os.close(fh)
    def unlink(self, path): os.unlink(path)


FUSE(Remote(), sys.argv[2], nothreads=True, allow_other=True, attr_timeout=60)
