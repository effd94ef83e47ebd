package systemd

import (
	"context"
	"os/exec"
	"strings"
	"time"
)

// query returns the output of systemctl, which is empty on a host without systemd.
func query(ctx context.Context, args ...string) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, "systemctl", args...)
	cmd.Env = []string{}   // with NOTIFY_SOCKET, systemctl would send notifications of its own
	out, _ := cmd.Output() // some queries report a state by failing
	return string(out)
}

// WritablePaths returns the only paths that a unit may write to, or nil if there is no known limit.
func WritablePaths(ctx context.Context, unit string) []string {
	properties := map[string]string{}
	for line := range strings.Lines(query(ctx, "show", unit)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		properties[name] = value
	}
	if properties["ProtectSystem"] != "strict" {
		return nil
	}
	paths := []string{"/dev", "/proc"}
	if properties["PrivateTmp"] != "no" {
		paths = append(paths, "/tmp", "/var/tmp")
	}
	for name, parent := range map[string]string{"ReadWritePaths": "", "StateDirectory": "/var/lib/", "LogsDirectory": "/var/log/", "RuntimeDirectory": "/run/", "CacheDirectory": "/var/cache/"} {
		for path := range strings.FieldsSeq(properties[name]) {
			paths = append(paths, parent+strings.TrimLeft(path, "-+"))
		}
	}
	return paths
}
