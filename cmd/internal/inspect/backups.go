package inspect

import (
	"strings"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

// maxBackups bounds the records that are decoded for each request and scrape. A cluster has only a
// few archives, but the backup role can write any number of records.
const maxBackups = 100

// backups returns the archives' records that the caller may read, the keys of those that cannot be
// decoded, and a note if there are too many.
func (r *reader) backups() (backups []problem.Backup, malformed []string, notes []phrase.Phrase) {
	all, read := prefix(backupstatus.RecordPrefix), 0
	for rec := range r.at.Live(all) {
		if read++; read > maxBackups {
			if r.readable(all) {
				notes = append(notes, phrase.New("missing.backups", "count", maxBackups, "prefix", backupstatus.RecordPrefix))
			}
			break
		}
		key := string(rec.Key())
		if !r.readable(point(key)) {
			continue
		}
		id := strings.TrimPrefix(key, backupstatus.RecordPrefix)
		record, err := backupstatus.Decode(rec.Value())
		if err != nil || !backupstatus.IsID(id) {
			malformed = append(malformed, key)
			continue
		}
		_, exists := r.view.Leases.Lookup(record.Lease)
		backups = append(backups, problem.Backup{ID: id, Record: record, LeaseExists: exists})
	}
	return backups, malformed, notes
}
