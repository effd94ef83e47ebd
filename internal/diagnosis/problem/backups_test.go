package problem

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

func TestLateAndUnverifiedBackups(t *testing.T) {
	// stage changes a healthy backup. If gone is not zero, the runner's lease ended that many minutes
	// ago, or at an unknown time if gone is negative.
	stage := func(gone int, change func(*backupstatus.Record)) func(*world) {
		return func(w *world) {
			b := Backup{
				ID: "a1", LeaseExists: gone == 0,
				Destination: "/mnt/my backups", Host: "h1", Lease: 0xab,
				FirstBackup: ago(50), Verified: ago(40), LateAfter: 2 * time.Minute, VerifyWithin: time.Hour,
			}
			if change != nil {
				change(&b.Record)
			}
			w.Backups = []Backup{b}
			if gone > 0 {
				w.times["/muster/backup/lock/a1/ab"] = ago(gone)
			}
		}
	}
	type record = backupstatus.Record
	const late, unverified = "backup_late/a1", "backup_unverified/a1"
	run(t, map[string]scenario{
		"healthy":          {stage: stage(0, nil)},
		"restarting":       {stage: stage(1, nil)},
		"stopped":          {stage: stage(3, nil), ids: late, has: []string{since(3), "on h1 has stopped", "muster backup forget a1"}},
		"stopped long ago": {stage: stage(-1, nil), ids: late, lacks: `"since"`},
		"briefly failing":  {stage: stage(0, func(r *record) { r.FailingSince = ago(1) })},
		"failing": {
			stage: stage(0, func(r *record) { r.FailingSince, r.Reason = ago(9), "disk\nfull\x1b[2J" }),
			ids:   late, has: []string{since(9), `reports: disk full\\x1b[2J`},
		},
		"failing by a clock that is ahead": {stage: stage(0, func(r *record) { r.FailingSince = ago(-90) }), ids: late, lacks: `"since"`},
		"failed and stopped": {
			stage: stage(3, func(r *record) { r.FailingSince, r.Reason = ago(9), "denied" }),
			ids:   late, has: []string{since(9), "last report was: denied"},
		},
		"no base yet":        {stage: stage(0, func(r *record) { r.FirstBackup, r.Verified = time.Time{}, time.Time{} })},
		"first verification": {stage: stage(1, func(r *record) { r.Verified, r.Verifying = time.Time{}, true })},
		"never verified": {
			stage: stage(0, func(r *record) { r.Verified = time.Time{} }),
			ids:   unverified, has: []string{since(50), "verify --from '/mnt/my backups'"},
		},
		"died while verifying": {stage: stage(3, func(r *record) { r.Verified, r.Verifying = time.Time{}, true }), ids: late + " " + unverified},
		"verifying for ever":   {stage: stage(0, func(r *record) { r.FirstBackup, r.Verified, r.Verifying = ago(61), time.Time{}, true }), ids: unverified},
		"overdue":              {stage: stage(0, func(r *record) { r.Verified = ago(70) }), ids: unverified, has: []string{since(10)}},
		"not to be verified":   {stage: stage(0, func(r *record) { r.Verified, r.VerifyWithin = time.Time{}, 0 })},
		"failed verification": {
			stage: stage(0, func(r *record) { r.VerifyFailed, r.VerifyReason, r.VerifyWithin = ago(5), "a segment is missing", 0 }),
			ids:   unverified, has: []string{since(5), "a segment is missing"},
		},
		"repaired": {stage: stage(0, func(r *record) { r.VerifyFailed = ago(45) })},
		"lost history": {
			stage: stage(0, func(r *record) { r.Lost, r.Loss, r.Endpoint = ago(45), "a base is missing", "https://s3" }),
			ids:   unverified, has: []string{since(45), "a base is missing", "--s3-endpoint https://s3", "forget a1"},
		},
		"lost long ago":   {stage: stage(0, func(r *record) { r.Lost, r.Loss = ago(25*60), "a base is missing" })},
		"new keys":        {stage: stage(0, func(r *record) { r.Rekeyed = ago(5) }), ids: unverified, has: []string{since(5), "new key"}},
		"no new base":     {stage: stage(0, func(r *record) { r.BaseFailingSince, r.BaseReason = ago(5), "too large" }), ids: late, has: []string{"too large"}},
		"shared long ago": {stage: stage(0, func(r *record) { r.Shared, r.Sharing = ago(25*60), "a copy" })},
		"shared": {
			stage: stage(0, func(r *record) { r.Shared, r.Sharing = ago(5), "a copy" }),
			ids:   unverified + "/shared", has: []string{"reports: a copy", "its own archive"},
		},
		"full store": {
			stage: func(w *world) {
				stage(3, nil)(w)
				w.Troubles = []Trouble{{}}
				w.Troubles[0].Problem = phrase.New("trouble.no_space")
			},
			ids: "!quota/store " + late, has: []string{"is unknown while"}, lacks: "has stopped",
		},
		"backquotes in the destination": {
			stage: stage(0, func(r *record) { r.Destination, r.Verified = "a` or `b", time.Time{} }),
			ids:   unverified, has: []string{"verify --from $'a\\\\x60 or \\\\x60b'`"},
		},
	})
}
