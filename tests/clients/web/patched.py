"""The application, with gevent's patches before its import. The client's greenlets then come along into each worker."""

from gevent import monkey

monkey.patch_all()

from app import wsgi  # noqa: E402, F401
