package systemd

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/process/reaper"
)

// query returns the output of systemctl, which is empty on a host without systemd.
func query(ctx context.Context, args ...string) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, "systemctl", args...)
	// With NOTIFY_SOCKET, systemctl would send notifications of its own. It needs only the way to a
	// user's service manager.
	cmd.Env = []string{"XDG_RUNTIME_DIR=" + os.Getenv("XDG_RUNTIME_DIR")}
	var out strings.Builder
	cmd.Stdout = &out
	_ = reaper.Run(cmd) // some queries report a state by failing
	return out.String()
}
