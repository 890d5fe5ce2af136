"""One credential of every kind for a cluster of `ostraka up`, and probes of whether each works."""

import asyncio
import json
import shutil
import ssl
import time
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPSConnection
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx

from ops.cli.admin.cluster_gateway import read_root_credentials
from ops.machine.directory import MachineDirectory
from ops.machine.joining import JoinRequest, request_join
from ops.machine.set_up import new_token
from ops.machine.tokens import TokenRejected
from placement.errors import PeerUnavailable
from placement.rpc.client import RpcClient
from placement.rpc.handshake import ClusterKey, TcpEndpoint
from tests.support.admin_callers import credentials_in, rights_of
from tests.support.iam_clients import policy, trust
from tests.support.ldap_server import sign_in
from tests.support.machines import PORT
from tests.support.minio_admin import AdminApi
from tests.support.rotations import client_at, is_accepted, session_keys


def ports_open_to(copy, machine):
    """Return the internal ports of `machine` that accept the keys in a copy of a directory."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(copy.certificate, copy.key)
    port_of, accepted = copy.settings().internal_port, set()
    for purpose in ("etcd", "etcd peers"):
        connection = HTTPSConnection(machine.address, port_of(purpose), context=context, timeout=20)
        with suppress(ssl.SSLError, ConnectionResetError, BrokenPipeError), closing(connection):
            connection.request("GET", "/version")
            connection.getresponse()
            accepted.add(purpose)

    async def call_node():
        node = TcpEndpoint(
            machine.address, port_of("node"), ClusterKey(copy.cluster_key.read_bytes()), context
        )
        await (await RpcClient.connect(node, name="admin", timeout_seconds=1.5)).close()

    with suppress(PeerUnavailable):
        asyncio.run(call_node())
        accepted.add("node")
    return accepted


def copy_directory(machine, path):
    return MachineDirectory(
        Path(shutil.copytree(machine.state, path, ignore=shutil.ignore_patterns("etcd")))
    )


def admin_url(machine):
    return f"http://{machine.address}:{PORT + 1}"


class CredentialSet:
    """Credentials whose users, role and group are all called `name`."""

    def __init__(self, name, machines, ldap, provider, consoles, folder):
        self.name, self.machines, self.ldap, self.consoles = name, machines, ldap, consoles
        self.here = here = machines[1]
        self.folder = folder
        self.copy = copy_directory(machines[0], folder / "copy")
        root = read_root_credentials(here.state)
        self.root = root.access_key, str(root.secret_key)
        self.iam = iam = client_at(here.url, "iam", *self.root)
        allow = {"PolicyName": "all", "PolicyDocument": policy("Allow", "*")}
        iam.create_user(UserName=name)
        iam.put_user_policy(UserName=name, **allow)
        AdminApi(here.url, *self.root).set_policies(name, "readwrite")
        self.grant = here.admin("administrator", "add", "--user", self._create_user("-admin"))["id"]
        self.key, admin_key = (
            credentials_in(iam.create_access_key(UserName=user)["AccessKey"])
            for user in (name, f"{name}-admin")
        )
        role = self._create_role(provider)
        iam.put_role_policy(RoleName=name, **allow)
        self.dn = ldap.add_user(name)
        here.admin("ldap", "attach", "readwrite", "--user", self.dn)
        here.admin("administrator", "add", "--ldap-user", name)

        sts, assumed = (
            client_at(here.url, "sts", *self.key),
            {"RoleArn": role, "RoleSessionName": "test"},
        )
        role_session = session_keys(sts.assume_role(**assumed))
        token = provider.maker.token(
            {"iss": provider.url, "sub": name, "aud": "app", "exp": time.time() + 600}
        )
        other = self._create_user("-other")
        iam.put_user_policy(UserName=other, **allow)
        service = AdminApi(here.url, *self.key)("PUT", "add-service-account", {})["credentials"]
        self.keys = {
            "root": self.root,
            "root-session": session_keys(
                client_at(here.url, "sts", *self.root).get_session_token()
            ),
            "key": self.key,
            "created-key": credentials_in(
                client_at(here.url, "iam", *self.key).create_access_key(UserName=other)["AccessKey"]
            ),
            "service-account": (service["accessKey"], service["secretKey"]),
            "session": session_keys(sts.get_session_token()),
            "minio-session": session_keys(
                sts.assume_role(**assumed | {"RoleArn": "arn:xxx:xxx:xxx:xxxx"})
            ),
            "role-session": role_session,
            "chained-session": session_keys(
                client_at(here.url, "sts", *role_session).assume_role(**assumed)
            ),
            "openid-session": session_keys(
                sts.assume_role_with_web_identity(**assumed, WebIdentityToken=token)
            ),
            "ldap-session": sign_in(here.url, name),
        }
        self.admin_keys = {
            "root-admin": self.root,
            "admin-key": admin_key,
            "admin-session": self.keys["ldap-session"],
        }
        self.urls, self.cookies, self.tokens = {}, {}, {}
        form = {"access_key": self.key[0], "secret_key": self.key[1]}
        for machine in machines:
            s3, directory = client_at(machine.url, "s3", *self.key), MachineDirectory(machine.state)
            self.urls[machine] = s3.generate_presigned_url("list_objects_v2", {"Bucket": "kept"})
            self.cookies[machine] = httpx.post(
                f"{consoles[machine]}/login", data=form, trust_env=False, verify=False, timeout=60
            ).cookies
            settings = directory.settings()
            assert settings is not None
            self.tokens[machine] = new_token(directory, settings)

    def _create_user(self, suffix):
        return self.iam.create_user(UserName=self.name + suffix)["User"]["UserName"]

    def _create_role(self, provider):
        if not self.iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]:
            self.iam.create_open_id_connect_provider(Url=provider.url, ClientIDList=["app"])
        (known,) = self.iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]
        trusted = json.loads(trust("arn:aws:iam::000000000000:root"))
        trusted["Statement"].append(
            {
                "Effect": "Allow",
                "Principal": {"Federated": known["Arn"]},
                "Action": "sts:AssumeRoleWithWebIdentity",
            }
        )
        return self.iam.create_role(
            RoleName=self.name, AssumeRolePolicyDocument=json.dumps(trusted)
        )["Role"]["Arn"]

    def find_rejected(self, machine):
        """Return the kinds of credentials that this machine rejects."""
        get = partial(httpx.get, trust_env=False, verify=False, timeout=60)
        admin_port: Any = SimpleNamespace(admin_url=admin_url(machine))
        ports = ports_open_to(self.copy, machine)
        works = {
            **{kind: is_accepted(machine.url, keys) for kind, keys in self.keys.items()},
            **{
                kind: rights_of(admin_port, keys) == "administrator"
                for kind, keys in self.admin_keys.items()
            },
            "url": get(self.urls[machine]).status_code != 403,
            "cookie": "kept" in get(self.consoles[machine], cookies=self.cookies[machine]).text,
            "machine-key": "node" in ports,
            "machine-certificate": bool(ports - {"node"}),
            "join-token": False,
        }
        with suppress(TokenRejected):
            response = request_join(
                self.tokens[machine], JoinRequest(name="new", address="127.0.0.1")
            )
            works["join-token"] = bool(response.cluster_key)
        return {kind for kind, is_working in works.items() if not is_working}
