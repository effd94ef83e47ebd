package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
	"github.com/musterhq/muster/sdk"
)

func serviceCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "service",
		Short: "Manage registered services and their instances",
		Example: `  muster ctl service list
  muster ctl service show web --namespace shop
  muster ctl service drain web/web-1 --for 30m --reason "new disk"`,
	}
	cmd.AddCommand(
		serviceListCommand(g), serviceShowCommand(g), serviceWaitCommand(g), serviceDrainCommand(g),
		serviceResumeCommand(g), serviceWeightCommand(g), serviceSetCommand(g), serviceDeregisterCommand(g),
		serviceForgetCommand(g),
	)
	return cmd
}

func serviceListCommand(g *globals) *cobra.Command {
	var namespace, dc string
	var workers bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the services in all namespaces or in one namespace",
		Long: `List the services: namespace, name, number of serving instances and total number of instances. If an
instance has never served, the reason is shown too. So are the number of instances with a warning, and
the number of critical instances that a protection threshold or a mistyped check keeps in traffic. Critical
instances never count as serving. The columns on a terminal also show each service's status.

The number of suspect instances, whose hosts have gone silent, is shown as well. They count as serving
only while so few others remain that they get traffic.
A service that has lost its last instance by accident is listed as vanished, with no instances, if you
may read /muster/vanished/. 'service forget' removes such an entry.`,
		Example: `  muster ctl service list
  muster ctl service list --namespace shop`,
		Args: noArgs(g),
		RunE: g.runForResult(servicesResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			limited, _, err := v.openLimited(ctx)
			if err != nil {
				return nil, err
			}
			r, err := v.listServicesIn(limited, dc, namespace, workers)
			if v.withoutQuorum(ctx, err) != nil {
				return nil, noQuorum(err, "explain service NAME")
			}
			return v.listed(r, r.emptyNote(dc, namespace)), err
		}),
	}
	cmd.Flags().StringVar(&namespace, "namespace", "", "list only the services in this namespace")
	cmd.Flags().BoolVar(&workers, "workers", false, "include instances without a port")
	cmd.Flags().StringVar(&dc, "dc", "", dcUsage)
	return cmd
}

// count adds an instance to the counts in its service's line of output.
func (s *serviceLine) count(l instanceLine) {
	s.Instances++
	s.conditions[l.condition]++
	s.Verdict = s.conditions.Verdict()
	if l.Record != nil && l.Record.GivenName() != l.Record.Svc {
		s.Original = cmp.Or(s.Original, l.Record.GivenName())
	}
	switch l.Status {
	case registry.StatusPassing.String():
		s.Passing++
	case registry.StatusWarning.String():
		s.Warning++
	case registry.StatusCritical.String():
		s.Critical++
	case registry.StatusSuspect.String():
		s.Suspect++
	}
	if l.Serving {
		s.Serving++
	} else if l.Status == registry.StatusStarting.String() && s.Waiting == "" {
		s.Waiting = l.ID + ": " + l.Reason
	}
}

// listServices returns the services with their instance counts. It includes services that have no
// instances, but have a policy or have vanished.
func listServices(ctx context.Context, client *sdk.Client, namespace string, workers bool) (servicesResult, error) {
	reg := registry.New(registry.Config{Store: client, Workers: true})
	records, rev, err := reg.List(ctx, namespace, "")
	if err != nil {
		return servicesResult{}, err
	}
	conditions := countConditions(records) // workers count towards a minimum even if they are not listed
	withWorkers := map[catalog.ServiceName][]registry.Record{}
	for _, r := range records {
		n := catalog.ServiceName{NS: r.Ref.NS, Name: r.Ref.Svc}
		withWorkers[n] = append(withWorkers[n], r)
	}
	total := len(records)
	records = slices.DeleteFunc(records, func(r registry.Record) bool { return r.Instance.Worker && !workers })
	r := servicesResult{Revision: rev, Services: []serviceLine{}, hasHiddenWorkers: len(records) < total}
	counts := make(map[[2]string]*serviceLine)
	count := func(ns, name string) *serviceLine {
		k := [2]string{ns, name}
		if counts[k] == nil {
			counts[k] = &serviceLine{Namespace: ns, Name: name, Verdict: verdict.Empty}
		}
		return counts[k]
	}
	byService := make(map[*serviceLine][]registry.Record)
	lines := newInstanceLines(records)
	for start, i := 0, 0; i < len(records); i++ {
		line := count(records[i].Ref.NS, records[i].Ref.Svc)
		if line.Instances == 0 {
			start = i // the records of a service are adjacent
		}
		line.count(lines[i])
		byService[line] = records[start : i+1]
	}
	prefix := registry.ServiceKey(namespace, "")
	if namespace == "" {
		prefix = strings.TrimSuffix(prefix, "/") // all namespaces
	}
	policies, err := client.Get(ctx, prefix, sdk.WithPrefix())
	if err != nil {
		return servicesResult{}, err
	}
	for line, records := range byService {
		unset := registry.Service{NS: line.Namespace, Name: line.Name}
		line.Protected = line.Critical > 0 && isProtected(unset, records)
	}
	for _, kv := range policies.KVs {
		if kind, ref, err := registry.ParseKey(kv.Key); err == nil && kind == registry.KindService {
			line := count(ref.NS, ref.Svc)
			policy, err := registry.DecodeService(ref.NS, ref.Svc, kv.Value)
			line.Protected = err == nil && line.Critical > 0 && isProtected(policy, byService[line])
			if policy.MinHealthy > 0 {
				all := withWorkers[catalog.ServiceName{NS: ref.NS, Name: ref.Svc}]
				line.MinHealthy, line.Verdict = policy.MinHealthy, verdict.OfRecords(all, policy.MinHealthy)
			}
		}
	}
	vanished, err := readVanished(ctx, client, namespace)
	if err != nil {
		return servicesResult{}, err
	}
	for n, record := range vanished {
		switch line, all := count(n.NS, n.Name), conditions[n]; {
		case all.Verdict() == verdict.Empty && (!record.Outage || record.Instance != ""):
			line.VanishedSince, line.Verdict = record.Since, verdict.Vanished
		case record.Outage && all.Sum(verdict.Passing, verdict.Warning, verdict.Unconfirmed) == 0:
			line.Verdict = verdict.Down
		}
	}
	for _, s := range counts {
		r.Services = append(r.Services, *s)
	}
	r.sort()
	return r, nil
}

func countConditions(records []registry.Record) map[catalog.ServiceName]verdict.Count {
	counts := map[catalog.ServiceName]verdict.Count{}
	for _, r := range records {
		n := catalog.ServiceName{NS: r.Ref.NS, Name: r.Ref.Svc}
		count := counts[n]
		count[verdict.ConditionOf(registry.Effective(&r.Instance, r.Health, r.Override, r.Suspect), r.Override)]++
		counts[n] = count
	}
	return counts
}

// readVanished returns the records of the vanished services and outages of a namespace, or of all
// namespaces. The result is empty for a user who may not read them.
func readVanished(
	ctx context.Context, client *sdk.Client, namespace string,
) (map[catalog.ServiceName]hostrecord.Vanished, error) {
	prefix := hostrecord.VanishedPrefix
	if namespace != "" {
		prefix = hostrecord.VanishedKey(namespace, "")
	}
	records, err := client.Get(ctx, prefix, sdk.WithPrefix())
	if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
		return nil, err
	}
	vanished := map[catalog.ServiceName]hostrecord.Vanished{}
	for _, kv := range records.KVs {
		ns, name, _ := strings.Cut(strings.TrimPrefix(kv.Key, hostrecord.VanishedPrefix), "/")
		record, err := hostrecord.Decode[hostrecord.Vanished](kv.Value)
		if err == nil && enroll.IsNodeName(ns) && enroll.IsNodeName(name) { // services are named like nodes
			vanished[catalog.ServiceName{NS: ns, Name: name}] = record
		}
	}
	return vanished, nil
}

// isProtected reports whether a protection threshold or a mistyped check keeps a service's critical
// instances in traffic.
func isProtected(policy registry.Service, records []registry.Record) bool {
	return catalog.FromRecords(0, records).WithPolicy(policy).Service(policy.NS, policy.Name).Protected
}

// protectionNote says why a service is protected. policy may be nil.
func protectionNote(policy *registry.Service) string {
	if policy == nil || policy.ProtectThreshold == 0 {
		return "Note: no instance is healthy, so those whose checks seem to be mistyped are the last resort of lookups"
	}
	return "Note: too few instances are healthy, so the service's protection threshold keeps the critical " +
		"instances in traffic"
}

func serviceShowCommand(g *globals) *cobra.Command {
	var namespace, dc string
	var workers bool
	cmd := &cobra.Command{
		Use:   "show SERVICE",
		Short: "Show a service's instances",
		Long: `Show a service's instances: ID, effective status, node, endpoints, and the reason for any status
other than passing. Instances get no traffic while they are draining, have a critical check, or are
still starting (their checks have never passed). An operator's override is shown with its expiry
time. -w json also shows who deregistered or resumed instances, and why.

Instances without a port are shown with --workers, or if the service has no other instances and no
policy.`,
		Example: `  muster ctl service show web
  muster ctl service show web.shop
  muster ctl service show web -w json`,
		RunE: g.runForResult(serviceResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("service show needs one argument, the service's name")
			}
			ns, name, err := registry.ParseService(qualifyService(args[0], namespace))
			if err != nil {
				return nil, badArgs("%s: %v", args[0], err)
			}
			limited, _, err := v.openLimited(ctx)
			if err != nil {
				return nil, err
			}
			r, err := v.showServiceIn(limited, dc, ns, name, workers)
			if v.withoutQuorum(ctx, err) != nil {
				return nil, noQuorum(err, "explain service "+qualifyService(args[0], namespace))
			}
			if err != nil {
				return nil, err
			}
			if r.hiddenWorkers > 0 {
				v.notef("Note: add --workers to see %s without a port\n", phrase.Count(r.hiddenWorkers, "instance"))
			}
			if r.Protected {
				fmt.Fprintln(v.err, protectionNote(r.Policy))
			}
			return v.listed(r, r.emptyNote()), nil
		}),
	}
	cmd.Flags().StringVar(&namespace, "namespace", "", "namespace to use if the service name does not include one (default \"default\")")
	cmd.Flags().BoolVar(&workers, "workers", false, "include instances without a port")
	cmd.Flags().StringVar(&dc, "dc", "", dcUsage)
	return cmd
}

// lastDeregistration describes the most recent manual deregistration, or returns "" if there is
// none.
func lastDeregistration(notes map[string]registry.Note) string {
	var last registry.Note
	var lastID string
	for id, n := range notes {
		if n.Did == registry.DidDeregister && n.AtUnixMS > last.AtUnixMS {
			last, lastID = n, id
		}
	}
	if lastID == "" {
		return ""
	}
	return strings.TrimSuffix(fmt.Sprintf("%s was deregistered at %s by %s: %s", lastID, time.UnixMilli(last.AtUnixMS).Format(time.RFC3339), last.By, last.Reason), ": ")
}

func showService(ctx context.Context, client *sdk.Client, namespace, name string, workers bool) (serviceResult, error) {
	reg := registry.New(registry.Config{Store: client, Workers: true})
	all, rev, err := reg.List(ctx, namespace, name)
	if err != nil {
		return serviceResult{}, err
	}
	r := serviceResult{Revision: rev, Namespace: namespace, Name: name}
	if r.Notes, err = reg.Notes(ctx, namespace, name); err != nil {
		return serviceResult{}, err
	}
	policy, ok, err := reg.GetService(ctx, namespace, name)
	if err != nil {
		return serviceResult{}, err
	}
	records := slices.DeleteFunc(slices.Clone(all), func(r registry.Record) bool { return r.Instance.Worker })
	if workers || (!ok && len(records) == 0) { // without its workers, such a service would seem not to exist
		records = all
	}
	r.Instances, r.hiddenWorkers = newInstanceLines(records), len(all)-len(records)
	policy.NS, policy.Name = namespace, name
	r.Protected = isProtected(policy, records)
	if ok {
		r.Policy = &policy
	}
	if !ok && len(records) == 0 {
		return serviceResult{}, &failure{
			code: exitError, text: fmt.Sprintf("service %q isn't registered in namespace %q", name, namespace),
			hint: cmp.Or(lastDeregistration(r.Notes), "'service list' shows the registered services; --namespace selects another namespace, and --workers includes instances without a port"),
		}
	}
	return r, nil
}
