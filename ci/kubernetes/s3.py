"""Starts MinIO where the pods can reach it."""

import secrets
from pathlib import Path

from commands import attempt, require, start, wait_until
from network import GATEWAY

BUCKET = "backups"


def start_s3(folder: Path, log: Path) -> dict[str, str]:
    """Returns the variables with which a client reaches the empty bucket."""
    address, user, key = f"{GATEWAY}:9000", "saver", secrets.token_hex(16)
    server = start(
        log,
        *("env", f"MINIO_ROOT_USER={user}", f"MINIO_ROOT_PASSWORD={key}"),
        *("MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off"),
        *("minio", "server", folder / "objects", f"--certs-dir={folder / 'certs'}"),
        f"--address={address}",
    )

    def create_bucket() -> bool:
        require(server.poll() is None, f"MinIO has exited; see {log.name}")
        done = attempt(
            *("curl", "--fail", "--request", "PUT", f"http://{address}/{BUCKET}"),
            *("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{user}:{key}"),
            *("--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"),
        )
        return done.returncode == 0

    wait_until("MinIO", create_bucket)
    return {
        "AWS_ENDPOINT_URL": f"http://{address}",
        "AWS_ACCESS_KEY_ID": user,
        "AWS_SECRET_ACCESS_KEY": key,
        "AWS_REGION": "us-east-1",
    }
