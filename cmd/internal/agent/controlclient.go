package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
)

var errOldAgent = errors.New("the running agent lacks this command: restart it with this release")

// A controlClient calls a running agent through its control socket.
type controlClient struct {
	dataDir, file string
	timeout       time.Duration
}

func (r *controlClient) addFlags(cmd *cobra.Command, timeout time.Duration) {
	f := cmd.Flags()
	f.StringVar(&r.dataDir, "data-dir", "", "the running agent's data directory, also set by MUSTER_DATA_DIR (default: the same as for 'muster agent', or "+systemDataDir+" if no agent runs there)")
	f.StringVar(&r.file, "config", "", "configuration file from which to read the agent's data directory, also set by MUSTER_CONFIG")
	config.Alias(f, "config-file", "config")
	f.DurationVar(&r.timeout, "timeout", timeout, "how long to wait for the agent")
}

// socket returns the path of the control socket, locating the data directory as the agent does.
func (r *controlClient) socket() (string, error) {
	dir := cmp.Or(r.dataDir, config.Getenv(variableOf("data-dir")))
	r.file = cmp.Or(r.file, config.Getenv(variableOf("config")))
	if dir == "" && r.file != "" {
		// Only the data directory is needed here. Ignore errors in other settings, so that they
		// cannot prevent a command such as drain.
		inFile, err := newConfig(allParts()...).readFile(r.file)
		if inFile == nil {
			return "", fmt.Errorf("%s: %w", r.file, err)
		}
		dir = strings.Join(inFile["data-dir"].values, "")
	}
	if dir == "" {
		dir = daemonid.DefaultDataDir(systemDataDir, config.Getenv)
		system := daemonid.SystemDataDir(systemDataDir)
		if !pathExists(filepath.Join(dir, controlSocket)) && pathExists(system) {
			dir = system
		}
	}
	return filepath.Join(dir, controlSocket), nil
}

func pathExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// call runs the named procedure on the agent, through its control socket; see controlPart.
func (r *controlClient) call(ctx context.Context, name string, in, out any) error {
	path, err := r.socket()
	if err != nil {
		return err
	}
	conn, err := systemd.Dial(path)
	switch {
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%s is accessible only to the agent's account and root: use sudo", path)
	case err != nil:
		if strings.HasPrefix(path, systemDataDir+"/") && pathExists(systemConfig) {
			return fmt.Errorf("no agent answers at %s (%w): 'systemctl status muster-agent' shows why", path, errors.Unwrap(err))
		}
		return fmt.Errorf("no agent answers at %s (%w): start 'muster agent', or specify the running agent's --data-dir or --config", path, errors.Unwrap(err))
	}
	defer conn.Close()
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	q, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://agent/"+name, bytes.NewReader(body))
	if err != nil {
		return err
	}
	client := http.Client{Timeout: r.timeout, Transport: &http.Transport{
		DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil },
	}}
	reply, err := client.Do(q)
	if err != nil {
		return fmt.Errorf("the agent at %s didn't answer: %w", path, errors.Unwrap(err))
	}
	defer reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		text, err := io.ReadAll(reply.Body)
		if string(text) == "404 page not found\n" {
			return errOldAgent
		}
		return errors.Join(errors.New(strings.TrimSpace(string(text))), err)
	}
	answer := json.NewDecoder(reply.Body)
	answer.UseNumber() // lease IDs do not fit in a float64
	return answer.Decode(out)
}

// print calls a procedure and prints its one-line result.
func (r *controlClient) print(cmd *cobra.Command, name string, in any) error {
	var line string
	if err := r.call(cmd.Context(), name, in, &line); err != nil {
		return err
	}
	_, err := termescape.Fprintf(cmd.OutOrStdout(), "%s\n", line)
	return err
}
