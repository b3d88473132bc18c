"""A real Kubernetes control plane without kubelets, in private network and process namespaces."""

import json
import os
import secrets
import shutil
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

Object = dict[str, Any]

PROGRAMS = ["etcd", "kube-apiserver", "kube-scheduler", "kube-controller-manager", "kubectl"]
TIMEOUT_SECONDS = 90
POLL_SECONDS = 0.2


class ControlPlane:
    """Starts the programs, with their files and logs in `directory`. Call `isolate` first."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.token = secrets.token_hex()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # Nothing else is inherited, so that kubectl finds neither a proxy nor the user's cluster.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}
        self.write_credentials()
        self.tls = ssl.create_default_context(cafile=directory / "certificate")
        self.start("etcd", "--unsafe-no-fsync")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--tls-cert-file=certificate",
            "--tls-private-key-file=key",
            "--token-auth-file=tokens",
            "--service-account-issuer=test",
            "--service-account-key-file=key",
            "--service-account-signing-key-file=key",
            "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
        )
        self.wait_until("the API server is ready", self.is_ready)
        options = ["--kubeconfig=.kube/config", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-scheduler", *options)
        self.start(
            "kube-controller-manager",
            *options,
            "--controllers=statefulset,disruption,nodelifecycle,persistentvolume-binder",
            "--pvclaimbinder-sync-period=1s",
            "--kube-api-qps=200",
            # No kubelet sends heartbeats.
            "--node-monitor-grace-period=24h",
        )

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def write_credentials(self) -> None:
        (self.directory / "tokens").write_text(f"{self.token},test,test,system:masters\n")
        self.run(f"""
            openssl req -x509 -newkey rsa:2048 -noenc -keyout key -out certificate \
                -subj /CN=test -addext subjectAltName=IP:127.0.0.1 2>openssl.log
            kubectl config set-cluster test --server https://127.0.0.1:6443 \
                --certificate-authority certificate
            kubectl config set-credentials test --token {self.token}
            kubectl config set-context test --cluster test --user test
            kubectl config use-context test
        """)

    def run(self, script: str) -> None:
        """Runs a script that does not wait for pods."""
        subprocess.run(
            ["sh", "-ec", script],
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.DEVNULL,
            timeout=TIMEOUT_SECONDS,
            check=True,
        )

    def start(self, program: str, *options: str) -> None:
        with (self.directory / f"{program}.log").open("w") as log:
            self.processes[program] = subprocess.Popen(
                [program, *options],
                cwd=self.directory,
                env=self.environment,
                stdout=log,
                stderr=log,
            )

    def is_ready(self) -> bool:
        try:
            self.request("GET", "/readyz")
        except OSError, ApiError:
            return False
        return True

    def request(self, method: str, path: str, body: Object | None = None) -> bytes:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        connection = HTTPSConnection("127.0.0.1", 6443, timeout=TIMEOUT_SECONDS, context=self.tls)
        with closing(connection):
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            content = response.read()
        if response.status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            raise StaleObjectError(f"{method} {path} failed: {content.decode()}")
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise ApiError(f"{method} {path} failed: {content.decode()}")
        return content

    def get(self, path: str) -> Object:
        found: Object = json.loads(self.request("GET", path))
        return found

    def wait_until(self, state: str, is_reached: Callable[[], bool]) -> None:
        """Polls for a state. Fails after the timeout, or if a program has exited."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not is_reached():
            for program, process in self.processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"{program} has exited; see its log in {self.directory}")
            if time.monotonic() > deadline:
                raise TimeoutError(f"timed out waiting until {state}")
            time.sleep(POLL_SECONDS)


class ApiError(Exception):
    """The API server has rejected a request."""


class StaleObjectError(ApiError):
    """The object of a request has changed, or does not exist."""


def isolate() -> None:
    """Restarts this program in new namespaces, whose processes all end with it."""
    if missing := [program for program in PROGRAMS if not shutil.which(program)]:
        sys.exit(
            f"cannot start Kubernetes: PATH lacks {', '.join(missing)}. "
            "Install etcd, kubernetes-server and kubernetes-client from conda-forge."
        )
    if os.geteuid() != 0:
        sys.exit("cannot create a network namespace: run this test as root")
    if "QUORATE_KUBERNETES_ISOLATED" not in os.environ:
        os.environ["QUORATE_KUBERNETES_ISOLATED"] = "1"
        options = ["--net", "--pid", "--mount-proc", "--kill-child"]
        os.execvp("unshare", ["unshare", *options, *sys.orig_argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
