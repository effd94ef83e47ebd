//go:build unix

package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// daemons returns a command line for each daemon. The cluster endpoint in it is unreachable: a
// socket that does not exist, or a closed loopback port.
func daemons() map[string][]string {
	const cluster, port = "--endpoints=unix://no.sock", "127.0.0.1:0"
	return map[string][]string{
		"server":        {"server", "--listen-client-urls=http://" + port, "--listen-peer-urls=http://" + port, "--dns-listen=", "--unsafe-no-fsync"},
		"agent":         {"agent", cluster, "--data-dir=d", "--node-name=h1", "--node-addr=127.0.0.1"},
		"dns":           {"dns", cluster, "--listen=" + port},
		"registrar":     {"registrar", cluster, "--config=" + os.DevNull},
		"registrar run": {"registrar", "run", cluster, "--name=web", "--port=80", "--node=h1", "--addr=127.0.0.1"},
		"gateway":       {"gateway", "start", "--endpoints=127.0.0.1:1", "--listen-addr=" + port},
		"grpc-proxy":    {"grpc-proxy", "start", cluster, "--listen-addr=" + port},
		"link":          {"link", "eu", cluster, "--data-dir=d", "--from=unix://other.sock"},
	}
}

// firstLogLine runs muster until it has written a line to the file, and returns that line.
func firstLogLine(t *testing.T, file string, env, args []string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := command(t, "muster", env, args...)
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stop := func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	defer stop()
	var line string
	err := cluster.Poll(t.Context(), 30*time.Second, 10*time.Millisecond, func() error {
		data, _ := os.ReadFile(file)
		var complete bool
		if line, _, complete = strings.Cut(string(data), "\n"); !complete {
			return fmt.Errorf("%s has no complete line", file)
		}
		return nil
	})
	if err != nil {
		stop()
		t.Fatalf("%v; stderr: %s", err, &stderr)
	}
	return line
}

func checkJSONLog(t *testing.T, line string) {
	t.Helper()
	var entry struct{ Level, TS, Caller, Msg string }
	err := json.Unmarshal([]byte(line), &entry)
	if err != nil || slices.Contains([]string{entry.Level, entry.TS, entry.Caller, entry.Msg}, "") {
		t.Errorf("got %s (%v); want JSON with level, ts, caller and msg", line, err)
	}
}

func TestEveryDaemonHasTheLoggingFlagsAndVariables(t *testing.T) {
	for name, args := range daemons() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			file := filepath.Join(t.TempDir(), "json.log")
			env := []string{"MUSTER_LOG_LEVEL=overridden", "MUSTER_LOG_FORMAT=JSON", "MUSTER_ENABLE_LOG_ROTATION=yes"}
			flags := []string{"--log-level=debug", "--log-outputs=" + file, `--log-rotation-config-json={"maxsize": 1}`}
			checkJSONLog(t, firstLogLine(t, file, env, slices.Concat(args, flags)))

			want := "time="
			if name == "server" || name == "gateway" {
				want = `{"ts":`
			}
			file = filepath.Join(t.TempDir(), "default.log")
			if line := firstLogLine(t, file, []string{"MUSTER_LOG_OUTPUTS=" + file}, args); !strings.HasPrefix(line, want) {
				t.Errorf("the default format is %s; want %s...", line, want)
			}

			out, err := command(t, "muster", nil, slices.Concat(args, []string{"--log-format=xml"})...).CombinedOutput()
			if err == nil || !strings.Contains(string(out), `--log-format: "xml"`) {
				t.Errorf("--log-format=xml: %v: %s", err, out)
			}
		})
	}
}

func TestAgentReadsLoggingSettingsFromItsFile(t *testing.T) {
	dir := t.TempDir()
	file, settings := filepath.Join(dir, "a,b.log"), filepath.Join(dir, "agent.yaml")
	if err := os.WriteFile(settings, []byte("log: {format: json, outputs: ['"+file+"', stderr]}"), 0o600); err != nil {
		t.Fatal(err)
	}
	checkJSONLog(t, firstLogLine(t, file, nil, append(daemons()["agent"], "--config="+settings)))
}
