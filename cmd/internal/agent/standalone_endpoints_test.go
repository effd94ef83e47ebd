package agent

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// An endpoint without a port is refused by name, which shows the list that a command has chosen.
func TestStandaloneCommandsTakeEndpointsFromTheEnvironment(t *testing.T) {
	for args, command := range map[string]func() *cobra.Command{
		"--listen=127.0.0.1:0":                    DNSCommand,
		"start --listen-addr=127.0.0.1:0":         GatewayCommand,
		"start --listen-addr=127.0.0.1:0 --debug": GRPCProxyCommand,
	} {
		for _, c := range []struct{ ours, etcds, flag, want string }{
			{ours: "from-muster", etcds: "from-etcdctl", want: "from-muster"},
			{ours: " ", etcds: "from-etcdctl", want: "from-etcdctl"},
			{ours: "from-muster", flag: "--endpoints=from-flag", want: "from-flag"},
		} {
			t.Setenv("MUSTER_ENDPOINTS", c.ours)
			t.Setenv("ETCDCTL_ENDPOINTS", c.etcds)
			cmd := command()
			cmd.SetArgs(strings.Fields(args + " " + c.flag))
			cmd.SetOut(io.Discard)
			cmd.SetErr(io.Discard)

			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			if err := cmd.ExecuteContext(ctx); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s with %+v: got %v", cmd.Name(), c, err)
			}
			cancel()
		}
	}
}

func TestAProxyIgnoresEndpointsThatAreMeantForItsClients(t *testing.T) {
	for _, c := range []struct {
		listen, list string
		used         bool
	}{
		{"127.0.0.1:23790", "http://localhost:23790", false},
		{"0.0.0.0:23790", "192.0.2.1:2379,https://127.0.0.1:23790", false},
		{"https://192.0.2.1:23790", "192.0.2.1:23790", false},
		{"0.0.0.0:23790", "proxies.example:23790", false},
		{"192.0.2.1:2379", "http://192.0.2.1:2379/", false},
		{"0.0.0.0:2379", "localhost:2379", false},
		{":2379", "127.0.1.1:2379", false},
		{"192.0.2.1:2379", "192.0.2.2:2379", true},
		{"unix:///run/proxy.sock", "unix:///run/proxy.sock", false},
		{"127.0.0.1:23790", "127.0.0.1:2379", true},
		{"0.0.0.0:2379", "192.0.2.1:2379", true},
	} {
		t.Setenv("MUSTER_ENDPOINTS", c.list)
		s := newConfig()
		s.useEndpointVariables(t.Context(), new(pflag.FlagSet), c.listen)
		if used := slices.Contains(s.access.Endpoints, c.list); used != c.used {
			t.Errorf("%+v: got the endpoints %v", c, s.access.Endpoints)
		}
	}
}
