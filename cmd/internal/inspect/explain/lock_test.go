package explain

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/core/journal"
)

func TestAReleaseIsAttributedOnlyWithEvidence(t *testing.T) {
	write := func(how journal.How, user, address string, member uint64) journal.Write {
		return journal.Write{How: how, User: user, Address: address, Member: member}
	}
	direct, relayed := write(journal.Txn, "ann", "10.0.0.1:1", 1), write(journal.Txn, "ann", "10.0.0.1", 1)
	for name, c := range map[string]struct {
		took, ended journal.Write
		want        string
	}{
		"one connection":              {direct, write(journal.Delete, "ann", "10.0.0.1:1", 1), "lock.released note.same_connection"},
		"one agent":                   {relayed, write(journal.Delete, "ann", "10.0.0.1", 1), "lock.ended"},
		"a revocation via the agent":  {relayed, write(journal.Revoke, "ann", "10.0.0.1", 1), "lock.ended"},
		"another user of the agent":   {relayed, write(journal.Delete, "bob", "10.0.0.1", 1), "lock.stolen"},
		"another member":              {direct, write(journal.Delete, "ann", "10.0.0.1:2", 2), "lock.ended"},
		"a transaction on a new port": {direct, write(journal.Txn, "ann", "10.0.0.1:2", 1), "lock.ended"},
		"a delete on a new port":      {direct, write(journal.Delete, "ann", "10.0.0.1:2", 1), "lock.stolen note.reconnected"},
		"another host":                {direct, write(journal.Revoke, "ann", "10.0.0.2:1", 1), "lock.revoked note.reconnected"},
		"a Unix socket":               {write(journal.Txn, "", "unix-socket", 1), write(journal.Delete, "", "unix-socket", 1), "lock.ended"},
		"a forgotten acquisition":     {journal.Write{}, direct, "lock.ended"},
		"a forgotten release":         {direct, journal.Write{}, "lock.ended"},
	} {
		if _, kind, note := judgeRelease(c.took, c.ended); strings.TrimSpace(kind+" "+note) != c.want {
			t.Errorf("%s: got %s %s, want %s", name, kind, note, c.want)
		}
	}
}
