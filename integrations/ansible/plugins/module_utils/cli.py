# Copyright: (c) The baton project
# Apache License 2.0 (see LICENSE or https://www.apache.org/licenses/LICENSE-2.0)

"""Runs the program baton for the modules of this collection."""

import json
import re

MISSING = (
    "baton is not installed on this server. Install it with the role baton.mesh.server, "
    "or delegate this task to a server of the mesh"
)


class Answer:
    """Result of one command."""

    def __init__(self, code, stdout, stderr):
        self.code = code
        self.stderr = stderr
        self.data = last_object(stdout)
        self.message = message_of(stderr)


class Baton:
    """Program baton on the managed server.

    In check mode, the server may be a new one, on which an earlier task would have installed baton. The module then ends with
    the result `if_missing`.
    """

    def __init__(self, module, if_missing):
        self.module = module
        self.program = module.get_bin_path("baton")
        if self.program is None:
            if module.check_mode:
                module.exit_json(msg=MISSING, **if_missing)
            module.fail_json(msg=MISSING)

    def run(self, *arguments, data=None, cwd=None):
        """Runs a command, and returns its answer whatever the exit code is."""
        command = [self.program, "-o", "json"] + list(arguments)
        answer = Answer(*self.module.run_command(command, data=data, binary_data=True, cwd=cwd))
        self.warn(answer.stderr)
        return answer

    def warn(self, stderr):
        """Shows the warnings of baton. Ansible hides the output of a task that succeeds."""
        for warning in re.findall(r"(?m)^warning: (.*(?:\n  .*)*)", stderr):
            self.module.warn(warning)

    def ask(self, *arguments, data=None):
        """Runs a command, and returns the data that it prints. The module fails if the command does."""
        answer = self.run(*arguments, data=data)
        if answer.code != 0:
            self.fail(answer)
        return answer.data

    def fail(self, answer, **result):
        """Ends the module with the message and the exit code of baton."""
        message = answer.message or "baton ended with exit code %d" % answer.code
        self.module.fail_json(msg=message, rc=answer.code, stderr=answer.stderr, **result)


def last_object(stdout):
    """Returns the last JSON value of an output. Commands that wait print one for each event before it."""
    lines = stdout.strip().splitlines()
    try:
        return json.loads(lines[-1]) if lines else None
    except ValueError:
        return None


def message_of(stderr):
    """Returns the error message of baton, without the output of other programs before it."""
    return re.split(r"(?m)^baton: ", stderr)[-1].strip()
