package server

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/parse"
)

// moot is a setting of etcd's that changes nothing here: start scripts pass it, and
// its sample configuration has it. Whoever asks for something with it is warned, once.
type moot struct {
	why     string // there is nothing to set
	boolean bool
	// settled are values that ask for what happens here anyway, etcd's default among
	// them: there is nothing to warn of.
	settled []string
	// only are the values that can be ignored without harm, if not all can.
	only []string
	// silent ones belong to another one, which has been warned of.
	silent bool
	value  string
}

func (m *moot) String() string { return m.value }

func (m *moot) Type() string { return "string" }

func (m *moot) Set(s string) error {
	if m.boolean {
		b, err := parse.Bool(s)
		if err != nil {
			return err
		}
		s = strconv.FormatBool(b)
	}
	if m.only != nil && s != "" && !slices.Contains(m.only, s) {
		return fmt.Errorf("%q is not supported: %s", s, m.why)
	}
	m.value = s
	return nil
}

// warning is empty if there is nothing to say.
func (m *moot) warning() string {
	if m.value == "" || m.silent || slices.Contains(m.settled, m.value) || slices.Contains(m.only, m.value) {
		return ""
	}
	return "it has no effect: " + m.why
}

func mootSettings() map[string]moot {
	const (
		packed   = "the state is in memory, and each checkpoint is written whole and packed"
		between  = "compaction runs between batches of writes"
		compared = "members compare their data at every change, at least once a second"
		silence  = "a connection between members is given up after two seconds of silence"
		proxy    = "the proxy of etcd's v2 is gone, there as well"
		once     = "a connection that is gone is found out by --discovery-request-timeout"
		v2       = "the discovery service of etcd's v2 is gone: use --discovery-token with --discovery-endpoints, or --discovery-srv"
	)
	return map[string]moot{
		"max-snapshots":                        {why: "two checkpoints are kept", settled: []string{"2", "5"}},
		"max-wals":                             {why: "the log is kept back to the older checkpoint", settled: []string{"5"}},
		"snapshot-catchup-entries":             {why: "the log is kept back to the older checkpoint", settled: []string{"5000"}},
		"backend-batch-interval":               {why: packed, settled: []string{"0", "0s"}},
		"backend-batch-limit":                  {why: packed, settled: []string{"0"}},
		"backend-bbolt-freelist-type":          {why: packed, settled: []string{"map"}},
		"bootstrap-defrag-threshold-megabytes": {why: "Skipping defragmentation, as " + packed, settled: []string{"0"}},
		"compaction-batch-limit":               {why: between, settled: []string{"0", "1000"}},
		"compaction-sleep-interval":            {why: between, settled: []string{"0", "0s", "10ms"}},
		"corrupt-check-time":                   {why: compared, settled: []string{"0", "0s"}},
		"compact-hash-check-time":              {why: compared, settled: []string{"1m", "1m0s"}},
		"downgrade-check-time":                 {why: "the cluster's version follows its members at once", settled: []string{"5s"}},
		"initial-election-tick-advance":        {why: "a member that starts waits a whole election time-out for a leader", boolean: true, settled: []string{"true"}},
		"pre-vote":                             {why: "it is always on", boolean: true, settled: []string{"true"}},
		"raft-read-timeout":                    {why: silence, settled: []string{"5s"}},
		"raft-write-timeout":                   {why: silence, settled: []string{"5s"}},
		"warning-apply-duration":               {why: "--warning-unary-request-duration has requests that take long logged, whatever they wait for", settled: []string{"100ms"}},
		"v2-deprecation":                       {why: "etcd 3.7 doesn't heed it either", settled: []string{"write-only"}},
		"logger":                               {why: "there is one", settled: []string{"zap"}},

		"discovery-keepalive-time":    {why: once, settled: []string{"2s"}},
		"discovery-keepalive-timeout": {why: once, settled: []string{"6s"}},

		"discovery":              {why: v2, only: []string{}},
		"discovery-proxy":        {why: v2, silent: true},
		"discovery-fallback":     {why: proxy, settled: []string{"exit", "proxy"}},
		"proxy":                  {why: proxy + ": leave it out, or write off", only: []string{"off"}},
		"proxy-failure-wait":     {why: proxy, silent: true},
		"proxy-refresh-interval": {why: proxy, silent: true},
		"proxy-dial-timeout":     {why: proxy, silent: true},
		"proxy-write-timeout":    {why: proxy, silent: true},
		"proxy-read-timeout":     {why: proxy, silent: true},
	}
}

// gates are etcd's feature gates. None can be opened or closed here: what they are for is
// always so, or never.
type gates map[string]bool

// featureGates says for each gate of etcd 3.7 how it stands here.
func featureGates() gates {
	return gates{
		"AllAlpha": false, "AllBeta": false,
		"CompactHashCheck":             true,
		"FastLeaseKeepAlive":           true,
		"InitialCorruptCheck":          true,
		"LeaseCheckpoint":              true,
		"LeaseCheckpointPersist":       true,
		"PriorityRequest":              false,
		"SetMemberLocalAddr":           false,
		"StopGRPCServiceOnDefrag":      false,
		"TxnModeWriteWithSharedBuffer": true,
	}
}

func (g gates) String() string {
	var s []string
	for _, name := range slices.Sorted(maps.Keys(g)) {
		s = append(s, fmt.Sprintf("%s=%t", name, g[name]))
	}
	return strings.Join(s, ",")
}

func (g gates) Type() string { return "Gate=true|false,…" }

func (g gates) Set(s string) error {
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		name, value, _ := strings.Cut(part, "=")
		if _, known := featureGates()[name]; !known {
			return fmt.Errorf("unrecognized feature gate: %s; etcd 3.7 has %s", name, strings.Join(slices.Sorted(maps.Keys(featureGates())), ", "))
		}
		open, err := parse.Bool(value)
		if err != nil {
			return fmt.Errorf("%q is not Gate=true or Gate=false", part)
		}
		g[name] = open
	}
	return nil
}

func (g gates) warning() string {
	var other []string
	for _, name := range slices.Sorted(maps.Keys(g)) {
		if here := featureGates()[name]; g[name] != here {
			other = append(other, fmt.Sprintf("%s is always %t", name, here))
		}
	}
	return strings.Join(other, ", ")
}

// addMootFlags puts on all of them.
func addMootFlags(fs *pflag.FlagSet) {
	for name, m := range mootSettings() {
		fl := fs.VarPF(&m, name, "", "accepted for etcd's sake: "+m.why)
		fl.Hidden = true
		if m.boolean { // may stand bare, and so takes no argument after a space
			fl.NoOptDefVal = "true"
		}
	}
	fs.Var(gates{}, "feature-gates", "accepted for etcd's sake: what etcd's gates are for is always so here, or never")
	fs.Lookup("feature-gates").Hidden = true
}

// mootWarnings tells whoever asked for something that he doesn't get it, and why.
func (f *Flags) mootWarnings() (warnings []string) {
	f.set.Visit(func(fl *pflag.Flag) {
		if m, ok := fl.Value.(interface{ warning() string }); ok && m.warning() != "" {
			warnings = append(warnings, "--"+fl.Name+": "+m.warning())
		}
	})
	return warnings
}

// etcdsOwn are the settings that change nothing, as they were given: the log's first line
// has them with the others.
func (f *Flags) etcdsOwn() (attrs []any) {
	f.set.Visit(func(fl *pflag.Flag) {
		if m, ok := fl.Value.(*moot); ok && m.value != "" {
			attrs = append(attrs, fl.Name, plain(m.value))
		}
	})
	return attrs
}

// plain is a number if it looks like one, as in etcd's log.
func plain(s string) any {
	if n, err := strconv.ParseInt(s, 10, 64); err == nil {
		return n
	}
	return s
}
