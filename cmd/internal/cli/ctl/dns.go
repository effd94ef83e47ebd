package ctl

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/sdk"
)

func dnsCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "dns",
		Short: "Manage static DNS records",
		Long: `Manage static DNS records, which do not belong to a service. Members, agents and 'muster dns' serve
them, together with the records that external-dns, SkyDNS and CoreDNS store under /skydns.`,
		Example: `  muster ctl dns set db.muster.internal A 10.0.0.5
  muster ctl dns list`,
	}
	cmd.AddCommand(dnsSetCommand(g), dnsDeleteCommand(g), dnsListCommand(g))
	return cmd
}

// onRecords returns a RunE function for a dns subcommand. It checks the number of arguments, calls
// the callback with the --command-timeout deadline, and prints the result.
func onRecords(g *globals, shape result, least, most int, do func(context.Context, *invocation, *sdk.Client, []string) (result, error)) func(*cobra.Command, []string) error {
	return g.runForResult(shape, func(ctx context.Context, v *invocation, args []string) (result, error) {
		if len(args) < least || len(args) > most {
			return nil, badArgs("usage: dns %s", v.cmd.Use)
		}
		ctx, client, err := v.openLimited(ctx)
		if err != nil {
			return nil, err
		}
		r, err := do(ctx, v, client, args)
		if errors.Is(err, records.ErrInvalid) {
			return nil, badArgs("%v", err)
		}
		return r, err
	})
}

func dnsSetCommand(g *globals) *cobra.Command {
	var ttl uint32
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "set NAME TYPE VALUE...",
		Short: "Set the DNS records of one type for a name",
		Long: `Set the DNS records of one type for a name, replacing the existing ones. TYPE is A, AAAA, CNAME, MX,
NS, PTR, SRV or TXT. NAME is a fully qualified name, in Muster's zone or any other.

An NS record makes Muster authoritative for the zone NAME, so queries for unknown names in the zone
get NXDOMAIN instead of being forwarded. The record's values are the addresses of the DNS servers.` + skipHelp,
		Example: `  muster ctl dns set db.muster.internal A 10.0.0.5 10.0.0.6 --ttl 1m
  muster ctl dns set shop.example.org CNAME web.svc.muster.internal
  muster ctl dns set example.org MX '10 mail.example.org'
  muster ctl dns set 10.0.0.5 PTR db.muster.internal`,
	}
	cmd.RunE = g.runPrinting(recordCount{}, func(ctx context.Context, v *invocation, args []string) error {
		if len(args) < 3 {
			return badArgs("usage: dns %s", cmd.Use)
		}
		ctx, _, err := v.openLimited(ctx)
		if err != nil {
			return err
		}
		difference, err := v.settings().SetRecords(ctx, args[0], args[1], ttl, args[2:], dryRun)
		if errors.Is(err, records.ErrInvalid) {
			return badArgs("%v", err)
		} else if err != nil {
			return err
		}

		r := recordCount{"set", int64(len(args) - 2)}
		e := setEffect{strings.ToUpper(args[1]) + " records of " + args[0], difference, dryRun}
		return v.printSet(r, e, struct {
			recordCount
			setEffect
		}{r, e})
	})
	addDryRunFlag(cmd, &dryRun)
	cmd.Flags().Uint32Var(&ttl, "ttl", 0, "how long resolvers may cache the answer, such as 60 or 5m (0: the same TTL as service records)")
	return cmd
}

func dnsDeleteCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "delete NAME TYPE",
		Aliases: []string{"del"},
		Short:   "Delete records created by 'dns set'",
		Long: `Delete records created by 'dns set'. Records written by other programs are kept. To delete those,
find their keys with 'dns list' and use 'muster ctl del'.`,
		Example: "  muster ctl dns delete db.muster.internal A",
		RunE: onRecords(g, recordCount{}, 2, 2, func(ctx context.Context, _ *invocation, c *sdk.Client, args []string) (result, error) {
			n, err := records.Delete(ctx, c, args[0], args[1])
			return recordCount{"deleted", n}, err
		}),
	}
}

func dnsListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list [DOMAIN]",
		Short:   "List the stored records and warn about invalid ones",
		Example: "  muster ctl dns list example.org",
		RunE: onRecords(g, recordList{}, 0, 1, func(ctx context.Context, v *invocation, c *sdk.Client, args []string) (result, error) {
			domain := strings.ToLower(strings.Trim(strings.Join(args, ""), "."))
			list := recordList{}
			all, err := c.Get(ctx, records.Prefix, sdk.WithPrefix())
			if err != nil {
				return nil, err
			}
			for _, kv := range all.KVs {
				switch r, err := records.Decode(kv.Key, kv.Value); {
				case err != nil && !records.IsRecord(kv.Key):
				case err != nil:
					termescape.Fprintf(v.err, "Warning: the record in key %s is invalid and is not served: %v\n", kv.Key, err)
				case domain == "" || strings.HasSuffix("."+r.Owner(), "."+domain+"."):
					list = append(list, recordRows(r)...)
				}
			}
			const remedy = ". Add one with 'muster ctl dns set NAME TYPE VALUE'."
			return v.listed(list, "No static records"+prefixed(" in ", domain)+remedy), nil
		}),
	}
}

type recordCount struct {
	verb  string
	Count int64 `json:"count"`
}

func (r recordCount) simple(t *text) { t.printf("%d %s\n", r.Count, r.verb) }
func (r recordCount) fields(t *text) { t.printf("\"Count\" : %d\n", r.Count) }

type recordRow struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Value string `json:"value"`
	TTL   uint32 `json:"ttl,omitempty"`
	Key   string `json:"key"`
}

// recordRows returns r in the form that "dns set" accepts. A record written by another program can
// hold both a host and TXT data. Such a record yields two rows.
func recordRows(r *records.Record) (rows []recordRow) {
	name := r.Owner()
	add := func(rrtype, value string) { rows = append(rows, recordRow{name, rrtype, value, r.TTL, r.Key}) }
	switch addr := r.Addr(); {
	case r.Host == "":
	case r.Zone() != "" && addr.IsValid():
		name = r.Zone()
		add("NS", r.Host)
	case r.Mail:
		add("MX", fmt.Sprintf("%d %s", r.Priority, r.Host))
	case r.Port > 0 || r.Type == "SRV":
		add("SRV", fmt.Sprintf("%d %d %d %s", r.Priority, r.Weight, r.Port, r.Host))
	case r.Type != "":
		add(r.Type, r.Host)
	case addr.Is4():
		add("A", r.Host)
	case addr.Is6():
		add("AAAA", r.Host)
	case strings.HasSuffix(name, ".arpa."):
		add("PTR", r.Host)
	default:
		add("CNAME", r.Host)
	}
	if r.Text != "" {
		add("TXT", r.Text)
	}
	return rows
}

type recordList []recordRow

func (l recordList) simple(t *text) {
	t.heading(len(l), "name", "type", "value", "key")
	for _, r := range l {
		t.printf("%s %s %s (%s)\n", r.Name, r.Type, r.Value, r.Key)
	}
}

func (l recordList) fields(t *text) {
	for _, r := range l {
		t.printf("\"Name\" : %q\n\"Type\" : %q\n\"Value\" : %q\n\"TTL\" : %d\n\"Key\" : %q\n\n", r.Name, r.Type, r.Value, r.TTL, r.Key)
	}
}
