package problem

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

// A Backup is the status of one archive.
type Backup struct {
	ID string // passes [backupstatus.IsID]
	backupstatus.Record
	LeaseExists bool
}

func (e *evaluation) checkBackups() {
	full := slices.IndexFunc(e.Troubles, func(t Trouble) bool { return strings.HasPrefix(t.name(), "no_space") })
	for _, b := range e.Backups {
		// The end of a lease leaves no trace, except that it deletes the runner's key in the lock.
		var end Start
		if !b.LeaseExists {
			end = e.History.Deleted(fmt.Sprintf("%s/%x", backupstatus.LockName(b.ID), b.Lease))
		}
		runner := backupstatus.Runner{Gone: !b.LeaseExists, GoneSince: end.Since}
		if full >= 0 { // a runner can then get no lease and write no record
			e.add(BackupLate, Warning, b.ID, func() Problem {
				return Problem{
					Start:   e.Troubles[full].Start,
					Problem: phrase.New("problem.backup_unknown", "destination", quote(b.Location())),
					Cause:   phrase.New("cause.backup_unknown"),
					Remedy:  phrase.New("remedy.backup_unknown", "from", b.from()),
				}
			})
		} else if fault, since := b.Late(e.Now, runner); fault != backupstatus.None {
			e.add(BackupLate, Warning, b.ID, func() Problem {
				p := b.describeLate(fault)
				p.Start = e.recorded(since)
				if since.Equal(end.Since) {
					p.Start = end
				}
				return p
			})
		}
		if b.IsShared(e.Now) {
			e.add(BackupUnverified, Warning, b.ID+"/shared", func() Problem {
				return Problem{
					Problem: phrase.New("problem.backup_shared", "destination", quote(b.Location())),
					Cause:   phrase.New("cause.backup_failing", "host", quote(b.Host), "reason", quote(b.Sharing)),
					Remedy:  phrase.New("remedy.backup_shared", "from", b.from(), "id", b.ID),
				}
			})
		}
		if fault, since := b.Unverified(e.Now, runner); fault != backupstatus.None {
			e.add(BackupUnverified, Warning, b.ID, func() Problem {
				p := b.describeUnverified(fault)
				p.Start = e.recorded(since)
				return p
			})
		}
	}
}

func (b *Backup) describeLate(fault backupstatus.Fault) Problem {
	host, reason := quote(b.Host), quote(b.Reason)
	p := Problem{
		Problem: phrase.New("problem.backup_late", "destination", quote(b.Location())),
		Cause:   phrase.New("cause.backup_stopped", "host", host),
		Remedy:  phrase.New("remedy.backup_stopped", "id", b.ID),
	}
	switch {
	case fault == backupstatus.Failing:
		p.Cause, p.Remedy = phrase.New("cause.backup_failing", "host", host, "reason", reason), phrase.New("remedy.backup_failing")
	case fault == backupstatus.BaseFailing:
		p.Problem = phrase.New("problem.backup_no_base", "destination", quote(b.Location()))
		p.Cause, p.Remedy = phrase.New("cause.backup_failing", "host", host, "reason", quote(b.BaseReason)), phrase.New("remedy.backup_failing")
	case reason != "":
		p.Cause = phrase.New("cause.backup_stopped_failing", "host", host, "reason", reason)
	}
	return p
}

// from returns what follows --from in a command that reads the archive.
func (b *Backup) from() string {
	from := termescape.ShellWord(b.Destination)
	if b.Endpoint != "" {
		from += " --s3-endpoint " + termescape.ShellWord(b.Endpoint)
	}
	return from
}

func (b *Backup) describeUnverified(fault backupstatus.Fault) Problem {
	from := b.from()
	p := Problem{
		Problem: phrase.New("problem.backup_unverified", "destination", quote(b.Location())),
		Cause:   phrase.New("cause.backup_never_verified"),
		Remedy:  phrase.New("remedy.backup_unverified", "from", from),
	}
	switch fault {
	case backupstatus.VerifyFailed:
		p.Problem = phrase.New("problem.backup_verify_failed", "destination", quote(b.Location()))
		p.Cause, p.Remedy = phrase.New("cause.backup_verify_failed", "reason", quote(b.VerifyReason)), phrase.New("remedy.backup_verify_failed", "from", from)
	case backupstatus.HistoryLost:
		p.Problem = phrase.New("problem.backup_lost", "destination", quote(b.Location()))
		p.Cause, p.Remedy = phrase.New("cause.backup_failing", "host", quote(b.Host), "reason", quote(b.Loss)), phrase.New("remedy.backup_lost", "from", from, "id", b.ID)
	case backupstatus.NeverVerified:
		if !b.Verified.IsZero() {
			p.Cause = phrase.New("cause.backup_rekeyed")
		}
	case backupstatus.VerifyOverdue:
		p.Cause = phrase.New("cause.backup_verify_overdue", "time", b.Verified)
	}
	return p
}
