package agent

import (
	"io"
	"strings"
	"testing"
)

func TestWrongFlagsOfDNSAreNamed(t *testing.T) {
	for args, want := range map[string]string{
		"--ttl 0s":                  "--ttl",
		"--max-stale -1h":           "--max-stale",
		"--advertise here":          "--advertise",
		"--listen localhost:53":     "Listen",
		"--forward dns.example":     "--forward",
		"--networks 10.0.0.0":       "--networks",
		"--networks 0.0.0.0/0":      "is too large to trust",
		"--zone .":                  "zone",
		"--endpoints ftp://x":       "ftp",
		"--metrics-listen 1.2.3.4.": "--metrics-listen",
	} {
		cmd := DNSCommand()
		cmd.SetArgs(append([]string{"--listen", "127.0.0.1:0", "--endpoints", "unix://" + t.TempDir() + "/absent"}, strings.Fields(args)...))
		cmd.SilenceErrors, cmd.SilenceUsage = true, true
		cmd.SetErr(io.Discard)
		if err := cmd.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error naming %s", args, err, want)
		}
	}
}
