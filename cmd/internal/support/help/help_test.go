package help

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestAPageIsGroupedAndWrapped(t *testing.T) {
	cmd := &cobra.Command{
		Use: "serve --listen ADDRESS [--dns-zone ZONE] DIRECTORY",
		Long: `Serve the files
of a directory until a signal arrives.

Modes:
  fast   answer from memory, which may be stale
  safe   read the disk`,
		Example: "  serve --listen 127.0.0.1:80 --dns-zone example.org /srv",
	}
	f := cmd.Flags()
	f.String("dns-zone", "local", "zone in which the server has its name")
	f.Bool("dns-forward-everything", false, "forward all")
	f.Bool("dns-secret", false, "not shown")
	f.Lookup("dns-secret").Hidden = true
	f.String("listen", "", "address")
	f.BoolP("quiet", "q", false, "log less")
	cmd.InitDefaultHelpFlag()
	Group(cmd, "Network", "listen dns-zone absent")
	Group(cmd, "DNS", "dns-*")
	Group(cmd, "Empty", "listen")

	var got strings.Builder
	p := page{&got, 40}
	p.text(cmd.Long)
	p.usage(cmd)
	const want = `Serve the files of a directory until a
signal arrives.

Modes:
  fast   answer from memory, which may
         be stale
  safe   read the disk

Usage:
  serve --listen ADDRESS [--dns-zone
      ZONE] DIRECTORY [flags]

Examples:
  serve --listen 127.0.0.1:80 --dns-zone example.org /srv

Flags:
  -q, --quiet  log less

Network:
  --listen string
                 address
  --dns-zone string
                 zone in which the
                 server has its name
                 (default "local")

DNS:
  --dns-forward-everything
                 forward all

Help:
  -h, --help  help for serve
`
	if got.String() != want {
		t.Errorf("got\n%s\nwant\n%s", got.String(), want)
	}
}
