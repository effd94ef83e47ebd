package doctor

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

const day = 24 * time.Hour

var now = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// healthy returns an Exam in which all members are healthy. The members are named "a", "b", "c" and
// so on, and have the IDs 0xa, 0xb, 0xc and so on.
func healthy(size int) *Exam {
	e := &Exam{Now: now}
	for i := range size {
		name := string(rune('a' + i))
		m := &Member{
			Member: &pb.Member{ID: uint64(10 + i), Name: name, ClientURLs: []string{"client-" + name}, PeerURLs: []string{"peer-" + name}},
			Status: &pb.StatusResponse{Header: &pb.ResponseHeader{Revision: 7}, Leader: 11, Version: "3.7.0", DbSizeQuota: 1000},
			Vitals: &Vitals{Level: 3, DiskFree: 1000, DiskSize: 2000, Retention: "0"},
		}
		for peer := range size {
			if peer != i {
				m.Vitals.Connected = append(m.Vitals.Connected, uint64(10+peer))
			}
		}
		e.Members = append(e.Members, m)
	}
	return e
}

// A fault modifies an Exam to simulate a problem in the cluster.
type fault func(*Exam)

// on returns a fault that calls the change function for each named member. Member names are single
// letters, so names lists one member per letter.
func on(names string, change func(*Member)) fault {
	return func(e *Exam) {
		for _, name := range names {
			change(e.Members[name-'a'])
		}
	}
}

func all(faults ...fault) fault {
	return func(e *Exam) {
		for _, f := range faults {
			f(e)
		}
	}
}

func inside(e *Exam) { e.Inside = true }

func size(n int) fault { return func(e *Exam) { *e = *healthy(n) } }

// mute returns a fault in which the named members do not answer the program that collects the Exam.
func mute(names string) fault {
	return on(names, func(m *Member) { m.Status, m.Vitals, m.Error = nil, nil, "refused" })
}

// cut makes the named members unreachable for their peers.
func cut(names string) fault {
	return func(e *Exam) {
		for _, m := range e.measured() {
			m.Vitals.Connected = slices.DeleteFunc(m.Vitals.Connected, func(id uint64) bool { return strings.ContainsRune(names, rune('a'+id-10)) })
		}
	}
}

func down(names string) fault { return all(mute(names), cut(names)) }

func learner(names string) fault { return on(names, func(m *Member) { m.IsLearner = true }) }

func leaderless(names string) fault { return on(names, func(m *Member) { m.Status.Leader = 0 }) }

func unmeasured(names string) fault { return on(names, func(m *Member) { m.Vitals = nil }) }

func reports(names string, errs ...string) fault {
	return on(names, func(m *Member) { m.Status.Errors = errs })
}

func filled(names string, used, history int64) fault {
	return on(names, func(m *Member) { m.Status.DbSizeInUse, m.Vitals.History = used, history })
}

func retains(names, retention string) fault {
	return on(names, func(m *Member) { m.Vitals.Retention = retention })
}

func quota(names string, bytes int64) fault {
	return on(names, func(m *Member) { m.Status.DbSizeQuota = bytes })
}

func ahead(names string, d time.Duration) fault { return on(names, func(m *Member) { m.Ahead = d }) }

func syncs(names string, d time.Duration) fault {
	return on(names, func(m *Member) { m.Vitals.Sync = d })
}

func disk(names string, free, total int64) fault {
	return on(names, func(m *Member) { m.Vitals.DiskFree, m.Vitals.DiskSize = free, total })
}

func runs(names string, level int, version string) fault {
	return on(names, func(m *Member) { m.Vitals.Level, m.Status.Version = level, version })
}

func certificate(names string, lifetime, left time.Duration) fault {
	return on(names, func(m *Member) {
		m.Certificates = append(m.Certificates, Certificate{URL: "u", NotBefore: now.Add(left - lifetime), NotAfter: now.Add(left)})
	})
}

func strays(s ...Stray) fault { return func(e *Exam) { e.Strays = s } }

// brief formats a phrase as its kind followed by its arguments, sorted by name.
func brief(p phrase.Phrase) string {
	var args []string
	for _, name := range slices.Sorted(maps.Keys(p.Args)) {
		args = append(args, p.Args[name])
	}
	_, kind, _ := strings.Cut(p.Kind, ".")
	return kind + "(" + strings.Join(args, "|") + ")"
}

// The rules type is a table of test cases, by name. Each case has a fault and the findings that the
// fault should cause in an otherwise healthy three-member cluster.
type rules map[string]struct {
	fault fault
	want  string
}

func (cases rules) check(t *testing.T) {
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			e := healthy(3)
			c.fault(e)
			members := slices.Clone(e.Members)
			summary, troubles := e.Diagnose()
			var got []string
			for _, trouble := range troubles {
				got = append(got, brief(trouble.Problem))
				if !strings.HasPrefix(trouble.Problem.Kind, "trouble.") || !strings.HasPrefix(trouble.Remedy.Kind, "remedy.") || brief(trouble.Remedy) != brief(trouble.Problem) {
					t.Errorf("%+v has the remedy %+v", trouble.Problem, trouble.Remedy)
				}
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("got  %s\nwant %s", strings.Join(got, " "), c.want)
			}
			if (summary.Kind == "cluster.troubled") != (c.want != "") || troubles == nil || !slices.Equal(members, e.Members) {
				t.Errorf("summary %q, troubles %v, members %v", summary.Text, troubles, e.Members)
			}
		})
	}
}

func TestQuorumCountsOnlyVotersThatRun(t *testing.T) {
	const downB, downC, downD = "down(refused|b|client-b)", "down(refused|c|client-c)", "down(refused|d|client-d)"
	rules{
		"one of three down":      {down("c"), downC},
		"two of three down":      {all(leaderless("a"), down("bc")), "no_quorum(b and c|2|3) " + downB + " " + downC},
		"a stale leader":         {down("bc"), "no_quorum(b and c|2|3) " + downB + " " + downC},
		"one of two down":        {all(size(2), down("b")), "no_quorum(b|2|2) " + downB},
		"one of four down":       {all(size(4), down("d")), downD},
		"two of four down":       {all(size(4), down("cd")), "no_quorum(c and d|3|4) " + downC + " " + downD},
		"two of five down":       {all(size(5), down("cd")), downC + " " + downD},
		"learners down":          {all(learner("bc"), down("bc")), downB + " " + downC},
		"learners do not vote":   {all(size(5), learner("de"), down("bc")), "no_quorum(b and c|2|3) " + downB + " " + downC},
		"mute voters that run":   {mute("bc"), "client_url(b|nobody|client-b) client_url(c|nobody|client-c)"},
		"no leader":              {leaderless("abc"), "no_leader()"},
		"first knows the leader": {leaderless("bc"), ""},
		"last knows the leader":  {leaderless("ab"), ""},
		"no leader and one down": {all(leaderless("ab"), down("c")), "no_leader() " + downC},
		"from inside":            {all(inside, down("bc")), "no_quorum(b, c|2|3) down(refused|b|peer-b) down(refused|c|peer-c)"},
		"a starting voter": {
			all(down("bc"), on("b", func(m *Member) { m.Waits = "its log" })),
			"no_quorum(b (which is starting) and c|2|3) starting(b|its log) " + downC,
		},
	}.check(t)
}

func TestAbsentMembersAreDistinguishedFromWrongURLs(t *testing.T) {
	diverged := on("b", func(m *Member) { m.Vitals.Diverged = []uint64{99, 12} })
	rules{
		"diverged and stopped":     {all(diverged, down("c")), "diverged(c)"},
		"diverged and answering":   {diverged, "diverged(c)"},
		"never started":            {all(down("c"), on("c", func(m *Member) { m.Name, m.ID = "", 255 })), "never_started(ff|peer-c)"},
		"starting without a name":  {all(down("c"), on("c", func(m *Member) { m.Name, m.Waits = "", "peers" })), "starting(c|peers)"},
		"several URLs":             {all(down("c"), on("c", func(m *Member) { m.ClientURLs = []string{"x", "y"} })), "down(refused|c|x,y)"},
		"nobody at the client URL": {mute("c"), "client_url(c|nobody|client-c)"},
		"another at the URL":       {all(mute("c"), on("c", func(m *Member) { m.Elsewhere = 10 })), "client_url(c|a|client-c)"},
		"a stranger at the URL":    {all(mute("c"), on("c", func(m *Member) { m.Elsewhere = 99 })), "client_url(c|nobody|client-c)"},
		"silent from inside":       {all(inside, mute("c")), "silent(refused|c)"},
		"wrong peer URL":           {cut("c"), "peer_url(c|c|peer-c)"},
		"reached only by itself":   {all(cut("c"), on("c", func(m *Member) { m.Vitals.Connected = []uint64{10, 11, 12} })), "peer_url(c|c|peer-c)"},
		"reached by one peer":      {on("a", func(m *Member) { m.Vitals.Connected = []uint64{11} }), ""},
		"no peer has metrics":      {unmeasured("ab"), ""},
		"nobody has metrics":       {unmeasured("abc"), ""},
		"two clusters":             {reports("b", "other", node.TwoClusters+"x", node.TwoClusters+"y"), "two_clusters(x|b) two_clusters(y|b)"},
		"strays": {
			strays(Stray{Endpoint: "x"}, Stray{Endpoint: "y", Error: "refused", Waits: "peers"}, Stray{Endpoint: "z", Error: "refused"}),
			"foreign_endpoint(x) starting_endpoint(y|peers) dead_endpoint(z|refused)",
		},
	}.check(t)
}

func TestSpaceDistinguishesHistoryFromLiveData(t *testing.T) {
	// In the expected findings, the values in parentheses are: history size, live data size,
	// percentage used, quota and retention.
	rules{
		"live data below the limit":    {filled("abc", 799, 0), ""},
		"live data at the limit":       {filled("abc", 800, 0), "quota_live(0 B|800 B|80|1.0 kB|0)"},
		"live data under auto":         {all(retains("abc", "auto"), filled("abc", 906, 106)), "quota_live(106 B|800 B|91|1.0 kB|auto)"},
		"history under auto":           {all(retains("abc", "auto"), filled("abc", 899, 100)), ""},
		"auto on the fullest only":     {all(retains("a", "auto"), filled("a", 600, 500)), "quota_history(500 B|100 B|60|1.0 kB|0, auto)"},
		"kept history below half":      {filled("abc", 499, 499), ""},
		"kept history at half":         {filled("b", 500, 251), "quota_history(251 B|249 B|50|1.0 kB|0)"},
		"as much history as live data": {filled("abc", 700, 350), ""},
		"a little history at 80 %":     {filled("abc", 800, 1), "quota_history(1 B|799 B|80|1.0 kB|0)"},
		"a period below the limit":     {all(retains("abc", "1h0m0s"), filled("abc", 799, 700)), ""},
		"a period at the limit":        {all(retains("abc", "1h0m0s"), filled("abc", 800, 700)), "quota_history(700 B|100 B|80|1.0 kB|1h0m0s)"},
		"history read after growth":    {filled("abc", 600, 700), "quota_history(600 B|0 B|60|1.0 kB|0)"},
		"etcd below":                   {all(retains("abc", ""), filled("abc", 799, 0)), ""},
		"etcd at the limit":            {all(retains("abc", ""), filled("abc", 800, 0)), "quota(80|1.0 kB)"},
		"no metrics, above the quota":  {all(filled("abc", 1100, 0), unmeasured("abc")), "quota(110|1.0 kB)"},
		"the largest share counts":     {all(filled("ac", 810, 0), quota("b", 100), filled("b", 90, 0)), "quota_live(0 B|90 B|90|100 B|0)"},
		"no quota":                     {all(filled("abc", 5000, 0), quota("abc", -1)), ""},
		"unknown quota":                {all(filled("abc", 5000, 0), quota("abc", 0)), ""},
		"alarm with room":              {reports("b", "memberID:10 alarm:NOSPACE"), "no_space()"},
		"alarm without a quota":        {all(reports("a", "NOSPACE"), quota("abc", -1)), "no_space()"},
		"alarm despite auto":           {all(reports("a", "NOSPACE"), retains("abc", "auto")), "no_space_auto()"},
		"alarm with auto on some":      {all(reports("a", "NOSPACE"), retains("ab", "auto")), "no_space()"},
		"alarm and its cause":          {all(reports("abc", "NOSPACE"), filled("abc", 990, 900)), "no_space() quota_history(900 B|90 B|99|1.0 kB|0)"},
	}.check(t)
}

func TestAlarmsAndDisksAreReportedFromTheirThresholds(t *testing.T) {
	suspects := func(names string, n int) fault { return on(names, func(m *Member) { m.Vitals.Suspects = n }) }
	rules{
		"corrupt on the first": {reports("a", "x", "memberID:10 alarm:CORRUPT"), "corrupt()"},
		"corrupt on all":       {reports("abc", "CORRUPT"), "corrupt()"},
		"another error":        {reports("a", "etcdserver: no leader"), ""},
		"one suspect":          {suspects("a", 1), "suspects(1)"},
		"the highest count":    {all(suspects("ac", 2), suspects("b", 5)), "suspects(5)"},
		"overloaded":           {on("b", func(m *Member) { m.Vitals.Overloaded = true }), "overloaded(b)"},
		"fast enough":          {syncs("a", 100*time.Millisecond-1), ""},
		"slow":                 {all(syncs("a", 100*time.Millisecond), syncs("c", 1234567*time.Microsecond)), "slow_disk(100ms|a) slow_disk(1.235s|c)"},
		"five percent free":    {disk("a", 100, 2000), ""},
		"less free":            {disk("b", 99, 2000), "full_disk(99 B|b|2.0 kB)"},
		"nothing free":         {disk("b", 0, 2000), "full_disk(0 B|b|2.0 kB)"},
		"large disk":           {disk("b", 11e9, 271e9), ""},
		"large disk, full":     {disk("b", 9e8, 271e9), "full_disk(900 MB|b|271 GB)"},
		"unknown size":         {disk("abc", 0, 0), ""},
		"slow and full":        {all(syncs("c", time.Second), disk("c", 1, 2000)), "slow_disk(1s|c) full_disk(1 B|c|2.0 kB)"},
	}.check(t)
}

func TestClocksAreComparedWithTheMedian(t *testing.T) {
	const s = time.Second
	rules{
		"within the tolerance":    {all(ahead("a", 3*s-1), ahead("c", 1-3*s)), ""},
		"ahead":                   {ahead("b", 3*s), "clock_ahead(3s|b)"},
		"behind":                  {ahead("b", -3*s), "clock_behind(3s|b)"},
		"both":                    {all(ahead("a", time.Hour), ahead("b", -time.Minute)), "clock_behind(1m0s|b) clock_ahead(1h0m0s|a)"},
		"examiner behind":         {ahead("abc", 3*s), "own_clock(3s)"},
		"examiner ahead":          {ahead("abc", -3*s), "own_clock(3s)"},
		"examiner nearly off":     {ahead("abc", 3*s-1), ""},
		"examiner and one member": {ahead("ab", 10*s), "clock_behind(10s|c) own_clock(10s)"},
		"from inside":             {all(inside, ahead("bc", 10*s)), "clock_behind(10s|a)"},
		"two members":             {all(size(2), ahead("a", -5*s)), "clock_behind(5s|a)"},
		"one member":              {all(size(1), ahead("a", time.Hour)), ""},
		"unknown clock":           {all(ahead("a", time.Hour), unmeasured("a")), ""},
	}.check(t)
}

func TestCertificatesWarnTwoWeeksOrAFifthOfTheirLifetimeAhead(t *testing.T) {
	rules{
		"a year, before the warning": {certificate("a", 365*day, 14*day+time.Second), ""},
		"a year, two weeks left":     {certificate("a", 365*day, 14*day), "certificate_expires(336|a|2027-01-15T00:00:00Z|u)"},
		"short, before the warning":  {certificate("a", 10*time.Hour, 2*time.Hour+time.Second), ""},
		"short, a fifth left":        {certificate("a", 10*time.Hour, 2*time.Hour), "certificate_expires(2|a|2027-01-01T02:00:00Z|u)"},
		"a second left":              {certificate("a", day, time.Second), "certificate_expires(1|a|2027-01-01T00:00:01Z|u)"},
		"expires now":                {certificate("a", day, 0), "certificate_expired(a|2027-01-01T00:00:00Z|u)"},
		"after a valid one":          {all(certificate("b", day, day), certificate("b", day, -day)), "certificate_expired(b|2026-12-31T00:00:00Z|u)"},
		"on a member that is down":   {all(down("c"), certificate("c", day, -day)), "down(refused|c|client-c) certificate_expired(c|2026-12-31T00:00:00Z|u)"},
		"days pass": {
			all(certificate("ab", 90*day, 80*day), func(e *Exam) { e.Now = now.Add(79 * day) }),
			"certificate_expires(24|a|2027-03-22T00:00:00Z|u) certificate_expires(24|b|2027-03-22T00:00:00Z|u)",
		},
	}.check(t)
}

func TestVersionsNameTheMembersOfTheOldestRelease(t *testing.T) {
	rules{
		"lower level":              {runs("b", 2, "3.7.0"), "versions(b)"},
		"two behind":               {runs("ac", 2, "3.7.0"), "versions(a and c)"},
		"from inside":              {all(inside, runs("ac", 2, "3.7.0")), "versions(a, c)"},
		"lower version":            {runs("b", 3, "3.6.0"), "versions(b)"},
		"higher version":           {runs("b", 3, "3.8.0"), "versions(a and c)"},
		"level before version":     {all(runs("a", 2, "3.8.0"), runs("c", 3, "3.6.0")), "versions(a)"},
		"no level is the first":    {all(runs("ab", 0, "3.7.0"), runs("c", 1, "3.7.0")), ""},
		"unknown without a metric": {all(runs("c", 2, "3.6.0"), unmeasured("c")), ""},
	}.check(t)
}

func TestTroublesAreListedWorstFirstAndCounted(t *testing.T) {
	e := healthy(5)
	all(runs("a", 2, "3.7.0"), certificate("a", day, 0), ahead("b", time.Minute), syncs("b", time.Second), on("c", func(m *Member) { m.Vitals.Suspects = 1 }),
		filled("c", 900, 0), reports("c", "CORRUPT", "NOSPACE"), strays(Stray{Endpoint: "x"}), leaderless("abcde"), down("e"))(e)
	summary, troubles := e.Diagnose()
	var got []string
	for _, trouble := range troubles {
		got = append(got, strings.TrimPrefix(trouble.Problem.Kind, "trouble."))
	}
	const want = "no_leader down foreign_endpoint corrupt no_space quota_live suspects slow_disk clock_ahead certificate_expired versions"
	if strings.Join(got, " ") != want || brief(summary) != "troubled(11)" {
		t.Errorf("%s: %v", summary.Text, got)
	}
}

func TestAHealthySummaryNamesTheLeaderAndTheHighestRevision(t *testing.T) {
	alone := all(size(1), on("a", func(m *Member) { m.Status.Leader = 10 }))
	for want, f := range map[string]fault{
		"well(b|3|9)":       on("b", func(m *Member) { m.Status.Header.Revision = 9 }),
		"well(b|3|7)":       inside,
		"well(nobody|3|7)":  leaderless("b"),
		"well_alone(a|1|7)": alone,
	} {
		e := healthy(3)
		f(e)
		if summary, _ := e.Diagnose(); brief(summary) != want {
			t.Errorf("got %s, want %s", brief(summary), want)
		}
	}
}
