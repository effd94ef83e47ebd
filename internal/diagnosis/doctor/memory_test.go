package doctor

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/limit/budget"
)

const mib = 1 << 20

// memory gives the named members a machine of the given size. All sizes in this file are in MiB.
func memory(names string, size int64) fault {
	return on(names, func(m *Member) {
		m.Vitals.MemoryLimit, m.Vitals.Capacity = size*mib, budget.StoreCapacity(size*mib)
	})
}

func goMemLimit(names string, size int64) fault {
	return on(names, func(m *Member) { m.Vitals.MemoryLimit = size * mib })
}

func uses(names string, size int64) fault {
	return on(names, func(m *Member) { m.Vitals.MemoryUsed = size * mib })
}

// stored fills a cluster whose follower c has room for 128 MiB, and whose other members are large.
func stored(limit, live, history int64, more ...fault) fault {
	return all(memory("ab", 16384), memory("c", 512), quota("abc", limit*mib),
		filled("abc", (live+history)*mib, history*mib), all(more...))
}

func TestMemoryWarningsNameTheMemberAndTheCause(t *testing.T) {
	auto, hourly := retains("abc", "auto"), retains("abc", "1h0m0s")
	compacted := on("abc", func(m *Member) { m.Vitals.Compacted = true })
	full := on("c", func(m *Member) { m.Vitals.MemoryFull = true })
	refuses := on("c", func(m *Member) { m.RefusedForMemory = true })
	const outgrown = "memory_history(143 MiB|512 MiB|2 MiB|c|768 MiB|128 MiB)"

	rules{
		"below three quarters":   {stored(128, 2, 0, uses("c", 383)), ""},
		"many clients":           {stored(128, 2, 0, uses("c", 384)), "memory_clients(512 MiB|c|768 MiB|384 MiB)"},
		"refused clients":        {stored(128, 2, 0, uses("c", 200), full), "memory_full(c|1 GiB)"},
		"many refused clients":   {stored(128, 2, 0, uses("c", 450), full), "memory_full(c|1 GiB)"},
		"refused metrics":        {all(unmeasured("c"), refuses), "memory_full(c|twice its current amount)"},
		"unknown memory":         {stored(2048, 2, 900, memory("abc", 0), uses("abc", 999)), ""},
		"a full new cluster":     {stored(128, 136, 0, auto), "quota_live(0 B|143 MB|106|134 MB|auto)"},
		"auto with full history": {stored(2048, 140, 16, auto), ""},
		"live data":              {stored(2048, 145, 0, auto), "memory_live(0 B|512 MiB|145 MiB|c|768 MiB|128 MiB)"},
		"history below half":     {stored(2048, 2, 61), ""},
		"history at half":        {stored(2048, 2, 62), "uncompacted(62 MiB|2 MiB|c|128 MiB)"},
		"half of the quota too":  {stored(128, 2, 62), "quota_history(65 MB|2.1 MB|50|134 MB|0)"},
		"mostly live data":       {stored(2048, 60, 40), ""},
		"too much history":       {stored(2048, 2, 143), outgrown},
		"history takes the room": {stored(2048, 2, 143, full), outgrown},
		"a client compacts":      {stored(2048, 2, 93, compacted), ""},
		"compacted long ago":     {stored(2048, 2, 94, compacted), "uncompacted(94 MiB|2 MiB|c|128 MiB)"},
		"compacted too rarely":   {stored(2048, 2, 143, compacted), outgrown},
		"a period that fits":     {stored(2048, 2, 142, hourly), ""},
		"too long a period":      {stored(2048, 2, 143, hourly), outgrown},
		"auto on one member":     {stored(2048, 2, 143, retains("c", "auto")), outgrown},
		"GOMEMLIMIT on another": {
			stored(2048, 2, 143, goMemLimit("a", 256), uses("a", 200)),
			"memory_history(143 MiB|256 MiB|2 MiB|a|768 MiB|32 MiB) " + outgrown,
		},
	}.check(t)
}

func TestQuotaAdviceNamesOnlyASafeValue(t *testing.T) {
	auto, alarm := retains("abc", "auto"), reports("abc", "NOSPACE")
	const set = "set --quota-backend-bytes 134217728 "

	for name, c := range (rules{
		"a matching quota":       {stored(144, 2, 0), ""},
		"too large":              {stored(145, 2, 0), "runs out, " + set},
		"history is in the way":  {stored(2048, 2, 200), "compaction 7`. Then " + set},
		"auto makes room":        {stored(2048, 2, 120, auto), "runs out, " + set},
		"data is in the way":     {stored(2048, 200, 0), "1 GiB of memory"},
		"unknown memory":         {stored(2048, 2000, 0, memory("abc", 0)), ""},
		"small, but not filling": {stored(64, 47, 0), ""},
		"filling":                {stored(64, 48, 0), "more, " + set},
		"a large write failed":   {stored(4, 2, 1, auto, alarm), "more, " + set},
		"a manual alarm":         {stored(64, 2, 0, alarm), ""},
		"auto with full history": {stored(64, 2, 50, auto), ""},
		"large machines":         {stored(64, 60, 0, memory("c", 16384)), "--quota-backend-bytes 2147483648 "},
		"a large store":          {stored(2048, 2000, 0, memory("c", 16384)), "--quota-backend-bytes 4294967296 "},
		"no room":                {stored(128, 128, 0), "768 MiB of memory"},
		"no room in GOMEMLIMIT":  {stored(64, 60, 0, goMemLimit("a", 256)), "512 MiB of memory"},
		"clients take the room":  {stored(64, 60, 0, uses("c", 400)), "768 MiB of memory"},
		"one member is down":     {stored(64, 60, 0, down("a")), ""},
		"one member is older":    {stored(64, 60, 0, memory("a", 0)), ""},
	}) {
		e := healthy(3)
		c.fault(e)

		state, remedy := e.QuotaAdvice()
		if (state == "") != (c.want == "") || !strings.Contains(remedy, c.want) ||
			strings.Contains(remedy, "--quota") != strings.Contains(c.want, "--quota") {
			t.Errorf("%s: got %q and %q, want %q", name, state, remedy, c.want)
		}
	}
}
