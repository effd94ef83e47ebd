package prereq

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const resolve = `
#include <netdb.h>
#include <stdio.h>
#include <arpa/inet.h>
int main(int argc, char **argv) {
	struct addrinfo *found = 0, hints = {.ai_socktype = SOCK_STREAM};
	int err = getaddrinfo(argv[1], "80", &hints, &found);
	if (err) { printf("%s\n", gai_strerror(err)); return 1; }
	char ip[99];
	for (; found; found = found->ai_next)
		if (found->ai_family == AF_INET)
			puts(inet_ntop(AF_INET, &((struct sockaddr_in *)found->ai_addr)->sin_addr, ip, sizeof ip));
}`

// MuslLookup builds a static program that prints the IPv4 addresses of its argument, as musl resolves them.
func MuslLookup(tb testing.TB) (path string) {
	tb.Helper()
	path = filepath.Join(tb.TempDir(), "resolve")
	compile := exec.CommandContext(tb.Context(), Program(tb, "musl-gcc"), "-static", "-o", path, "-x", "c", "-")
	compile.Stdin = strings.NewReader(resolve)
	if out, err := compile.CombinedOutput(); err != nil {
		tb.Fatalf("%v\n%s", err, out)
	}
	return path
}
