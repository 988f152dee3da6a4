"""What the tests of images and Compose projects share."""

from __future__ import annotations

import functools
import io
import os
import shutil
import tarfile
import tempfile
import textwrap
from pathlib import Path
from typing import Any

from images import Image, Layer, base, save
from systems import InFolder

# `agent serve` runs the script that each connection sends. `agent HOST SCRIPT [PORT]` sends one.
AGENT = r"""
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>
int main(int count, char **words) {
    struct addrinfo hints = {.ai_flags = AI_PASSIVE, .ai_family = AF_INET, .ai_socktype = SOCK_STREAM}, *found;
    if (getaddrinfo(count > 2 ? words[1] : NULL, count > 3 ? words[3] : "80", &hints, &found))
        return puts("unknown"), 9;
    int own = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), length = 1;
    if (count > 2) {
        struct timeval limit = {5};
        setsockopt(own, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit);
        setsockopt(own, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
        if (connect(own, found->ai_addr, found->ai_addrlen)) return puts("unreachable"), 9;
        send(own, words[2], strlen(words[2]), MSG_NOSIGNAL), shutdown(own, SHUT_WR);
        int status = 9;
        for (char text[999]; (length = read(own, text, sizeof text)) > 0; status = 0) write(1, text, length);
        return status;
    }
    setsockopt(own, SOL_SOCKET, SO_REUSEADDR, &length, sizeof length);
    if (bind(own, found->ai_addr, found->ai_addrlen) || listen(own, 9)) return perror("bind"), 1;
    for (int peer, status; (peer = accept(own, NULL, NULL)) >= 0; close(peer)) {
        if (!fork()) dup2(peer, 0), dup2(peer, 1), dup2(peer, 2), execlp("sh", "sh", NULL);
        wait(&status);
        if (WEXITSTATUS(status) == 70) return puts("told to crash"), 70;
    }
}
"""
# `near serve PATH` answers on a Unix socket, and `near dial PATH` asks it. `near watch FOLDER` prints the name of
# the next new file. `near web` answers HTTP on port 80 with the status in /status.
NEAR = r"""
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/un.h>
#include <unistd.h>
int main(int count, char **words) {
    char text[999] = "";
    int own = socket(count > 2 ? AF_UNIX : AF_INET, SOCK_STREAM, 0), on = 1;
    struct sockaddr_un path = {AF_UNIX};
    struct sockaddr_in port = {AF_INET, htons(80)};
    if (count == 2) {
        setsockopt(own, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
        if (bind(own, (void *)&port, sizeof port) || listen(own, 9)) return 1;
        for (int peer; (peer = accept(own, NULL, NULL)) >= 0; close(peer)) {
            FILE *status = fopen("/status", "r");
            fscanf(status, "%s", text), fclose(status);
            if (read(peer, text + 9, 900) > 0) dprintf(peer, "HTTP/1.0 %s Status\r\n\r\n", text);
        }
    } else if (*words[1] == 'w') {
        inotify_add_watch(own = inotify_init(), words[2], IN_CREATE);
        return read(own, text, sizeof text) < 0 || puts(text + sizeof(struct inotify_event)) < 0;
    }
    strcpy(path.sun_path, words[2]);
    if (*words[1] == 'd') {
        if (connect(own, (void *)&path, sizeof path)) return puts("refused"), 9;
        return read(own, text, 9) < 0 || puts(text) < 0;
    }
    if (bind(own, (void *)&path, sizeof path) || listen(own, 9)) return 1;
    for (int peer; (peer = accept(own, NULL, NULL)) >= 0; close(peer)) write(peer, "pong", 4);
}
"""
SHARING = Path(__file__).with_name("programs") / "sharing"
SAME = '#!/bin/sh\n[ "$(echo $1)" = "$2" ] || { echo "expected <$2>, got <$1>"; exit 1; }\n'


@functools.cache
def tools():
    layer = base("cat", "date", "id", "ls", "sleep", "stat", "sync")
    return layer.compiled("/usr/bin/agent", AGENT).file("/usr/bin/same", SAME).tar()


def image(*layers: Layer | bytes, name: str = "app", **config: Any) -> Image:
    return Image(name, tools(), *layers, **{"Cmd": ["agent", "serve"], **config})


@functools.cache
def sharer(name="sharer"):
    """An image with the tools for shared files."""
    layer = Layer().programs("cp", "echo", "flock", "ln", "mkfifo", "mv").compiled("/usr/bin/near", NEAR)
    return image(layer.file("/seed/file", "sown\n").file("/usr/share/seed/file"), name=name)


class WithImages(InFolder):
    def setUp(self):
        super().setUp()
        self.outside = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.outside)
        self.cache = self.outside / "cache/ovid/images/v1"
        # The machine's own daemons must never be asked.
        for name in ["docker", "podman"]:
            self.put(self.outside / "bin" / name, "#!/bin/sh\necho this is a mock >&2; exit 1\n")
        self.variables = {
            "XDG_CACHE_HOME": str(self.outside / "cache"),
            "PATH": f"{self.outside}/bin:{os.environ['PATH']}",
            "DOCKER_HOST": f"unix://{self.outside}/absent.sock",
        }

    def ovid(self, *words, **options):
        return super().ovid(*words, **{**self.variables, **options})

    def passes(self, **options):
        return self.ovid("--seed", 1, status=0, **options)

    def refuses(self, *parts):
        text = self.ovid("--seed", 1, status=2)
        for part in parts:
            self.assertIn(part, text)
        return text


class WithProject(WithImages):
    def setUp(self):
        super().setUp()
        self.require("docker-compose")
        save(self.folder / "images.tar", image(Layer().folder("/data", owner=(999, 999))))
        self.put(self.outside / "bin/same", SAME)
        with tarfile.open(fileobj=io.BytesIO(tools())) as layer:
            (self.outside / "bin/agent").write_bytes(layer.extractfile("usr/bin/agent").read())
        (self.outside / "bin/agent").chmod(0o755)

    def project(self, services, script="agent web id", top="", test="[test]\nonce = './test.sh'", rest=""):
        services = textwrap.indent(textwrap.dedent(services), "  ")
        self.put("compose.yaml", f"name: shop\nservices:\n{services}\n{textwrap.dedent(rest)}")
        self.put("test.sh", f"#!/bin/sh -e\n{script}\n")
        self.put("system.toml", f"compose = 'compose.yaml'\nimages = ['images.tar']\n{top}\n{test}\n")
