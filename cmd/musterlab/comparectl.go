package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// commandCosts measures the CPU time of single commands: etcdctl's on etcd, and ctl's on Muster.
func commandCosts(ctx context.Context, r *run) error {
	client := []string{r.etcdctl}
	if r.kind == kindMuster {
		client = []string{r.args[0], "ctl"}
	}

	for _, c := range []struct {
		args   []string
		output string
	}{
		{[]string{"put", "greeting", "hello"}, "OK\n"},
		{[]string{"get", "greeting"}, "greeting\nhello\n"},
	} {
		name := "ctl " + c.args[0]
		r.logStep(name)
		var millis []float64
		for range r.size.commands {
			cpu, err := r.runClient(ctx, slices.Concat(client, []string{"--endpoints", r.addr}, c.args), c.output)
			if err != nil {
				return err
			}
			millis = append(millis, cpu.Seconds()*1000)
		}
		r.record(metric{name, "client CPU a command", "ms", 1}, median(millis))
	}
	return nil
}

// runClient runs a command, checks its output, and returns its user and system time. It is not
// pinned, because the Go runtime does less work on a single core than it does for a user.
func (r *run) runClient(ctx context.Context, args []string, want string) (time.Duration, error) {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + r.serverProcess.dir} // no profile and no settings
	var stderr bytes.Buffer
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return 0, fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	if string(out) != want {
		return 0, fmt.Errorf("%s printed %q instead of %q", strings.Join(args, " "), out, want)
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}
