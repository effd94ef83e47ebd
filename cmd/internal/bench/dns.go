package bench

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/load/dnsload"
	"github.com/musterhq/muster/internal/load/h2load"
)

func dnsCommand() *cobra.Command {
	var o options
	var types []string
	var server string
	var cfg dnsload.Config
	cmd := &cobra.Command{
		Use:     "dns NAME...",
		Short:   "Send DNS queries over UDP",
		Example: "  muster bench dns web.svc.muster.internal --type SRV --server 127.0.0.1:8600",
		Args:    cobra.MinimumNArgs(1),
		PreRunE: o.preRun,
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg.Names, cfg.Connections, cfg.Total, cfg.Duration = args, o.conns, o.total, o.duration
			for _, name := range types {
				t, ok := dns.StringToType[strings.ToUpper(name)]
				if !ok {
					return usagef("--type %s: use a record type such as A or SRV", name)
				}
				cfg.Types = append(cfg.Types, t)
			}
			addr, err := resolveServer(cmd, server)
			if err != nil {
				return err
			}
			cfg.Addr, o.addrs = addr, []string{addr}
			return o.measureDNS(cmd, cfg)
		},
	}
	f := cmd.Flags()
	f.StringVar(&server, "server", "127.0.0.1:8600", "address of the DNS server")
	f.StringSliceVar(&types, "type", []string{"A"}, "record types to query for every name")
	f.IntVar(&o.conns, "conns", 4, "number of sockets")
	f.IntVar(&cfg.Window, "window", 32, "queries in flight per socket")
	f.DurationVar(&cfg.Timeout, "timeout", time.Second, "time after which an unanswered query counts as lost")
	f.Uint16Var(&cfg.UDPSize, "udp-size", 1232, "EDNS message size to advertise (0: no EDNS)")
	o.addRunFlags(f, 100000, "queries")
	return cmd
}

// resolveServer resolves host:port to ip:port.
func resolveServer(cmd *cobra.Command, server string) (string, error) {
	host, port, err := net.SplitHostPort(server)
	if err != nil {
		return "", usagef("--server %q: use host:port", server)
	}
	if _, err := netip.ParseAddr(host); err == nil {
		return server, nil
	}
	ips, err := net.DefaultResolver.LookupHost(cmd.Context(), host)
	if err != nil {
		return "", fmt.Errorf("--server %q: %w", server, err)
	}
	return net.JoinHostPort(ips[0], port), nil
}

// measureDNS runs a DNS load and prints the result. A query counts as failed if it is lost, or if
// its response code is neither NOERROR nor NXDOMAIN.
func (o *options) measureDNS(cmd *cobra.Command, cfg dnsload.Config) error {
	ctx, stop := Interruptible(cmd)
	defer stop()
	m, err := o.meter()
	if err != nil {
		return err
	}
	m.Begin()
	d, err := dnsload.Run(ctx, cfg)
	m.End()
	if d.Received == 0 && err != nil {
		return err
	}
	r := &h2load.Report{Done: d.Received, Errors: map[string]uint64{}, Bytes: d.Bytes, Elapsed: d.Elapsed, Latency: d.Latency}
	for code, n := range d.Rcodes {
		if code != "NOERROR" && code != "NXDOMAIN" {
			r.Errors[code] = n
			r.Done -= n
		}
	}
	if d.Lost > 0 {
		r.Errors["lost"] = d.Lost
	}
	return errors.Join(err, o.print(ctx, cmd, m.Result("dns", r)))
}
