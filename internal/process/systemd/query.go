package systemd

import (
	"context"
	"os/exec"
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
