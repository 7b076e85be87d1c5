"""A real S3 server on loopback: SeaweedFS, whose program ``weed`` must be on the PATH."""

import contextlib
import json
import shutil
import socket
import subprocess
from unittest import mock

import fsspec
import pytest

from tests.support.processes import until
from tests.tools.submit.heads import free_ports


@contextlib.contextmanager
def bucket(folder):
    """Yields the URL of an empty bucket, which this process and those that it starts reach by s3fs."""
    import s3fs

    if not shutil.which("weed"):
        pytest.skip("needs SeaweedFS; conda-forge has it")
    keys = {"accessKey": "test", "secretKey": "test-secret"}
    user = {"name": "test", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [user]}))
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    options = dict(zip(names, free_ports(len(names)), strict=True))
    options |= {"dir": folder, "ip": "127.0.0.1", "ip.bind": "127.0.0.1", "s3.config": folder / "s3.json"}
    options |= {"s3.port.iceberg": 0, "master.telemetry": "false", "master.electionTimeout": "100ms"}
    options |= {"volume.max": 100, "master.volumeSizeLimitMB": 64}
    env = {"AWS_ACCESS_KEY_ID": keys["accessKey"], "AWS_SECRET_ACCESS_KEY": keys["secretKey"]}
    env |= {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{options['s3.port']}", "AWS_DEFAULT_REGION": "us-east-1"}
    env |= {"AWS_EC2_METADATA_DISABLED": "true"}
    words = ["weed", "server", "-s3", *(f"-{name}={value}" for name, value in options.items())]
    with (
        open(folder / "log", "w") as log,
        subprocess.Popen(words, stdout=log, stderr=log, cwd=folder) as server,
        mock.patch.dict("os.environ", env),
    ):
        try:
            until(lambda: _listens(options["s3.port"]) or server.poll() is not None)
            assert server.poll() is None, (folder / "log").read_text()
            s3fs.S3FileSystem.clear_instance_cache()
            files = fsspec.filesystem("s3")
            files.mkdir("bucket")
            # While the server creates its volumes a write may stall until s3fs repeats it, and still land later, on top
            # of a newer version. So these writes go first.
            for i in range(20):
                files.pipe_file(f"bucket/warm-up/{i}", bytes(2000))
            yield "s3://bucket"
        finally:
            server.kill()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
