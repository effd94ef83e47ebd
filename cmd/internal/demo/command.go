// Package demo implements `muster demo`, which shows on one machine how traffic moves when
// applications, hosts and members fail.
//
// A site is a set of child processes of this binary: members and agents with their default timing,
// and sample applications. A client sends requests to the site and counts the results. An action
// disturbs the site, and a timeline measures what follows. The screen takes actions from the
// keyboard, and the script takes each of them once.
package demo

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
)

// Command returns the `muster demo` command.
func Command() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run a small cluster on this host, break it, and watch the traffic move",
		Long: `Start three members, four hosts that each run an agent and a sample web
application, and a client. The client asks its own agent's DNS before each
request and never retries, so every wrong answer shows as a failed request.

On a terminal, keys crash an application, kill a host or the leader, drain a
host, and bring everything back. If the input or output is not a terminal, the
demo plays each of these events once and prints what it measured.

Members and agents are real processes with their default timing. They use free
loopback ports without authentication, and a temporary directory that is deleted
when the demo ends.`,
		Example: "  muster demo\n  muster demo < /dev/null",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return run(cmd.Context()) },
	}
	cmd.AddCommand(&cobra.Command{
		Use:    "application ADDRESS",
		Short:  "Run the demo's sample application",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE:   func(_ *cobra.Command, args []string) error { return serveApplication(args[0]) },
	})
	return cmd
}

func run(ctx context.Context) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT)
	defer stop()
	// A closed output must cause an error, because the default action would skip the cleanup.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	if terminal.Is(os.Stdin) && terminal.Is(os.Stdout) && os.Getenv("TERM") != "dumb" {
		return interact(ctx, os.Stdin, os.Stdout)
	}
	err := play(ctx, os.Stdout)
	if errors.Is(err, syscall.EPIPE) {
		return nil
	}
	return err
}

func serveApplication(addr string) error {
	greet := func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "hello from", addr) }
	server := &http.Server{Addr: addr, Handler: http.HandlerFunc(greet), ReadHeaderTimeout: time.Minute}
	return server.ListenAndServe()
}
