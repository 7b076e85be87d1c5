"""The address and token of a cluster's dashboard, and clear errors if it cannot be reached.

The token is read from where Ray reads it: RAY_AUTH_TOKEN, the file RAY_AUTH_TOKEN_PATH, ~/.ray/auth_token. It is sent
only to a dashboard that asks for one, and never printed. (Ray's own client sends it only if RAY_AUTH_MODE is "token",
whatever the server asks for.) The dashboard uses plain HTTP: reach it through `ray dashboard`, an SSH tunnel or a
private network.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import requests

from raysim._core.plugin import ConfigError

VARIABLES = ("RAYSIM_ADDRESS", "RAY_API_SERVER_ADDRESS")
TIMES = (10.0, 60.0)  # seconds to connect and to wait for a response; a busy head is slow

_HOW = "For a cluster started with `ray up`, run `ray dashboard cluster.yaml` and use http://127.0.0.1:8265."


def resolve_dashboard_url(given: str | None) -> str:
    """Return the dashboard's URL.

    Args:
        given: such as http://127.0.0.1:8265; None reads RAYSIM_ADDRESS, then RAY_API_SERVER_ADDRESS.

    Raises:
        ConfigError: there is no address, or it is not an HTTP address.
    """
    url = given or address_from_env()
    if not url:
        raise ConfigError(f"No cluster given. Use --address http://HOST:8265 or set RAYSIM_ADDRESS. {_HOW}")
    address = (url if "://" in url else f"http://{url}").rstrip("/")
    try:
        parts = urlsplit(address)
        valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:  # the port is not a number
        valid = False
    if not valid or url == "auto":
        raise ConfigError(
            f"{url!r} is not a dashboard's address. Runs are submitted over HTTP, for example to "
            f"http://127.0.0.1:8265. {_HOW}"
        )
    return address


def address_from_env() -> str | None:
    """Return the dashboard's address from the environment, or None."""
    return next((os.environ[name] for name in VARIABLES if os.environ.get(name)), None)


def token() -> str | None:
    """Return the token that Ray would use, or None."""
    text = os.environ.get("RAY_AUTH_TOKEN", "").strip()
    if text:
        return text
    file = os.environ.get("RAY_AUTH_TOKEN_PATH")
    try:
        return (Path(file) if file else Path.home() / ".ray" / "auth_token").read_text().strip() or None
    except (OSError, UnicodeDecodeError):
        return None


def headers(address: str) -> dict[str, str]:
    """Return the HTTP headers that the dashboard needs: none, or the token if it asks for one.

    Raises:
        ConfigError: nothing listens at the address, it is not a dashboard, or the token is missing or wrong.
    """
    answer = _request_dashboard_version(address, {})
    bearer = {}
    if answer.status_code in (401, 403):
        secret = token()
        if secret is None:
            raise ConfigError(_missing_token_message(address))
        bearer = {"Authorization": f"Bearer {secret}"}
        answer = _request_dashboard_version(address, bearer)
        if answer.status_code in (401, 403):
            raise ConfigError(
                f"The cluster at {address} rejects the token from {_auth_token_source()}: "
                "it is outdated or belongs to another "
                "cluster. On the right cluster, `ray get-auth-token` prints it."
            )
    if not _is_dashboard(answer):
        raise ConfigError(
            f"The server at {address} is not a Ray dashboard (status {answer.status_code}). {_HOW}"
        )
    return bearer


def _request_dashboard_version(address: str, bearer: dict[str, str]) -> requests.Response:
    try:
        return requests.get(f"{address}/api/version", headers=bearer, timeout=TIMES, allow_redirects=False)
    except requests.exceptions.SSLError as error:
        raise ConfigError(f"The certificate of {address} is not valid: {reason(error)}.") from None
    except requests.exceptions.ReadTimeout:
        raise ConfigError(
            f"{address} accepts connections but does not answer within {TIMES[1]:.0f} s. The head node may be out of "
            "memory, or this is not a dashboard. Run `ray status` on the head node."
        ) from None
    except (requests.exceptions.RequestException, ValueError) as error:
        raise ConfigError(
            f"Nothing answers at {address} ({reason(error)}). Are the cluster and the tunnel to it up? {_HOW}"
        ) from None


def _is_dashboard(answer: requests.Response) -> bool:
    if answer.status_code != 200:
        return False
    try:
        body = answer.json()
        return isinstance(body, dict) and "ray_version" in body
    except (ValueError, RecursionError):
        return False


def reason(error: BaseException) -> str:
    """Return the innermost cause of a failed connection in one line; requests wraps it three times."""
    while error.__context__ is not None:
        error = error.__context__
    return " ".join(str(error).split()).rstrip(".") or type(error).__name__


def _auth_token_source() -> str:
    if os.environ.get("RAY_AUTH_TOKEN", "").strip():
        return "RAY_AUTH_TOKEN"
    return os.environ.get("RAY_AUTH_TOKEN_PATH") or "~/.ray/auth_token"


def _missing_token_message(address: str) -> str:
    file = os.environ.get("RAY_AUTH_TOKEN_PATH")
    problem = f"the file {file} in RAY_AUTH_TOKEN_PATH cannot be read" if file else "none was found"
    return (
        f"The cluster at {address} needs a token, and {problem}. Save it in ~/.ray/auth_token (chmod 600) or set "
        "RAY_AUTH_TOKEN_PATH to its file; on the cluster, `ray get-auth-token` prints it."
    )


@contextmanager
def hide_ray_address_variables() -> Iterator[None]:
    """Hide environment variables that Ray's client would prefer to the address it is given."""
    hidden = {
        name: os.environ.pop(name) for name in ("RAY_API_SERVER_ADDRESS", "RAY_ADDRESS") if name in os.environ
    }
    try:
        yield
    finally:
        os.environ.update(hidden)
