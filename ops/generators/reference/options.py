"""Generates the reference page of commands, options and environment variables."""

from collections.abc import Iterator

from ops.cli.main import command_tree
from ops.cli.usage.help import VALUE_FORMATS, default_text, describe_parameter, examples_of
from ops.cli.usage.tree import Command, Parameter
from ops.config.environment import (
    ADDRESSES,
    CANARY_SECONDS,
    ETCD_SERVER_NAME,
    HUNG_SECONDS,
    KNOWN_VARIABLES,
    LIFECYCLE_DAY_SECONDS,
    METADATA_PASSWORD,
    NODE_CA,
    NODE_PROCESSES,
    POD_ACCESS_KEY,
    ROOT_ACCESS_KEY,
    ROOT_ACCESS_KEY_FILE,
    ROOT_SECRET_KEY,
    ROOT_SECRET_KEY_FILE,
    ROTATED_SECRETS,
    SCRUB_PASS_SECONDS,
    SESSION_TOKEN,
    SNAPSHOT_SECONDS,
    SOURCE_ACCESS_KEY,
    SOURCE_ACCESS_KEY_FILE,
    SOURCE_SECRET_KEY,
    SOURCE_SECRET_KEY_FILE,
    SOURCE_SESSION_TOKEN,
    SOURCE_SESSION_TOKEN_FILE,
    USE_PROXY,
)


def commands() -> Iterator[Command]:
    """Yield every command that is not a group."""
    return (command for command in command_tree().walk() if not command.children)


def describe_environment_variables() -> dict[str, str]:
    """Return the description of every environment variable by name."""
    descriptions = {
        ROOT_ACCESS_KEY: "Root's access key: 3 to 128 letters, digits or `_ + . @ -`.",
        ROOT_SECRET_KEY: "Root's secret key: 8 to 128 printable characters without spaces.",
        ROOT_ACCESS_KEY_FILE: f"File with root's access key, instead of `{ROOT_ACCESS_KEY}`.",
        ROOT_SECRET_KEY_FILE: f"File with root's secret key, instead of `{ROOT_SECRET_KEY}`.",
        SESSION_TOKEN: "Session token for `ostraka admin`, if an administrator's keys are temporary.",
        SOURCE_ACCESS_KEY: "Access key of the store that `ostraka import` copies from.",
        SOURCE_SECRET_KEY: "Secret key of the store that `ostraka import` copies from.",
        SOURCE_ACCESS_KEY_FILE: f"File to read instead of `{SOURCE_ACCESS_KEY}`.",
        SOURCE_SECRET_KEY_FILE: f"File to read instead of `{SOURCE_SECRET_KEY}`.",
        SOURCE_SESSION_TOKEN: "Session token, if the keys of an import's source are temporary.",
        SOURCE_SESSION_TOKEN_FILE: "File that holds that token. It is read again when it expires.",
        LIFECYCLE_DAY_SECONDS: "For tests: length in seconds of one day in lifecycle rules (0.1 "
        "to 86400; default: 86400).",
        SCRUB_PASS_SECONDS: "Duration in seconds of one scrub pass, which verifies every shard (1 "
        "to 31622400; default: 1209600, or 14 days).",
        SNAPSHOT_SECONDS: "Seconds between snapshots of the metadata on the drives (1 to "
        "31622400; default: 86400, or one day). Changes are copied twice a minute.",
        CANARY_SECONDS: "Seconds between the canary's test requests (0.1 to 3600; default: 5)."
        " 0 turns the canary off.",
        USE_PROXY: "With `true`, requests to other servers use the proxy in `HTTPS_PROXY` or"
        " `HTTP_PROXY`, except for the hosts in `NO_PROXY`.",
        HUNG_SECONDS: "Seconds after which a supervisor restarts a hung process (5 to"
        " 3600; default 30). Storage processes and nodes get twice as long.",
        NODE_PROCESSES: "Number of processes among which `serve`, `up` and `node` divide a machine's"
        " drives (1 to 99; default: [by CPUs and drives](sizing.md#drive-processes)).",
    }
    descriptions[ROTATED_SECRETS] = (
        "Directory in which the Helm chart mounts rotated keys. They take precedence over root's keys "
        "and the cluster key that the chart gave the pod."
    )
    descriptions[POD_ACCESS_KEY] = (
        "Root's access key as the Helm chart gave it to the pod. Rotated keys replace only this one."
    )
    descriptions[ADDRESSES] = (
        "IP addresses of the Kubernetes pod, separated by commas. If one is an IPv6 address, ports "
        "on 0.0.0.0 also accept IPv6."
    )
    descriptions[ETCD_SERVER_NAME] = (
        "Host name for which the certificate of every etcd member must be valid (default: the host "
        "in the member's URL)."
    )
    descriptions[NODE_CA] = (
        "PEM file of the CA that signed the nodes' certificates. Setting it enables TLS for "
        "connections to nodes."
    )
    descriptions[METADATA_PASSWORD] = "Password of the database that `--metadata` names."
    for command in commands():
        for option in command.options:
            # A keeper's metadata writer shares the variables of the node's certificate.
            if option.variable in KNOWN_VARIABLES and not option.name.startswith("--writer-"):
                descriptions[option.variable] = f"`{option.name}`: {option.description}"
    return descriptions


def page() -> str:
    """Return the Markdown source of `ops/docs/configuration.md`."""
    lines = [
        "# Commands and options",
        "",
        "There is no configuration file. Secrets come from the environment or from files, except "
        "for",
        "`--join` and the `--secret-key` of a new account, which are visible in process listings.",
        "",
        "This page is generated from the code by `python -m ops.generators.reference`.",
        "",
        "## Help and completion",
        "",
        "`ostraka help COMMAND`, `-h` and `--help` show a command's examples and options.",
        "[`ostraka completion`](#ostraka-completion-shell) sets up completion for bash, zsh and fish.",
        "In `ostraka admin`, `add`, `ls`, `rm` and `info` stand for `create`, `list`, `delete` and",
        "`show` wherever that is unambiguous, and `ostraka admin info` stands for `status`.",
        "",
        "## Values",
        "",
        "| Placeholder | Format |",
        "|---|---|",
        *(f"| `{name}` | {text} |" for name, text in VALUE_FORMATS.items()),
        "",
        "## Environment",
        "",
        "Any other variable that starts with `OSTRAKA_` is rejected at startup. A variable whose name",
        "ends in `_SECONDS` takes a `DURATION`, such as `7d`.",
        "",
        "| Variable | Description |",
        "|---|---|",
    ]
    lines += [
        f"| `{name}` | {meaning} |" for name, meaning in describe_environment_variables().items()
    ]
    for command in commands():
        lines += ["", f"## `{command.synopsis}`", ""]
        lines += ["\n\n".join(command.paragraphs), "", "```sh", *examples_of(command), "```"]
        if parameters := (*command.arguments, *command.options):
            lines += ["", "| Argument or option | Default | Description |", "|---|---|---|"]
            lines += map(_format_row, parameters)
    return "\n".join(lines) + "\n"


def _format_row(parameter: Parameter) -> str:
    default = default_text(parameter)
    default = "required" if parameter.is_required else default and f"`{default}`"
    variable = parameter.variable and f" Variable: `{parameter.variable}`."
    cells = (f"`{parameter.label}`", default, describe_parameter(parameter) + variable)
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"
