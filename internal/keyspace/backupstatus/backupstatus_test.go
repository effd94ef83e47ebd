package backupstatus

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

const version1 = `{"v":1,"destination":"s3://b/p","host":"h1","lease":"9007199254740993","failing_since":"2026-03-01T12:00:00Z","reason":"full",` +
	`"first_backup":"2026-03-01T09:00:00Z","verified":"2026-03-01T10:00:00Z","verify_failed":"2026-03-01T11:00:00Z","verify_reason":"gap",` +
	`"verifying":true,"late_after":"60000000000","verify_within":"3600000000000"}`

func TestStoredFormIsStable(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2026, 3, 1, hour, 0, 0, 0, time.UTC) }
	want := Record{
		Destination: "s3://b/p", Host: "h1", Lease: 1<<53 + 1, FailingSince: at(12), Reason: "full", FirstBackup: at(9), Verified: at(10),
		VerifyFailed: at(11), VerifyReason: "gap", Verifying: true, LateAfter: time.Minute, VerifyWithin: time.Hour,
	}
	if got, err := Decode([]byte(version1)); got != want || err != nil || string(Encode(want)) != version1 {
		t.Errorf("Decode = %+v, %v; Encode = %s", got, err, Encode(want))
	}
}

func TestDecodeNamesWhatIsWrong(t *testing.T) {
	for value, want := range map[string]string{
		`{`: "malformed", `{}`: "version 0", `{"v":2,"host":{}}`: "version 2", `{"v":1,"host":{}}`: "malformed",
		`{"v":1,"host":"` + strings.Repeat("x", maxSize) + `"}`: "limit",
	} {
		if _, err := Decode([]byte(value)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Decode(%.30s) = %v, want %q", value, err, want)
		}
	}
}

func TestLongestRecordCanBeDecoded(t *testing.T) {
	long := strings.Repeat("\x01", 10*maxText)
	if r, err := Decode(Encode(Record{Destination: long, Host: long, Reason: long, VerifyReason: long})); err != nil || len(r.Reason) != maxText {
		t.Errorf("Decode = a reason of %d bytes, %v", len(r.Reason), err)
	}
}

func TestVerificationsWithinOneSecondKeepTheirOrder(t *testing.T) {
	first := time.Date(2026, 3, 1, 12, 0, 0, 1, time.UTC)
	second := first.Add(time.Millisecond)
	for want, r := range map[Fault]Record{None: {VerifyFailed: first, Verified: second}, VerifyFailed: {Verified: first, VerifyFailed: second}} {
		r, err := Decode(Encode(r))
		if got, _ := r.Unverified(second, Runner{}); got != want || err != nil {
			t.Errorf("%+v has the fault %v and the error %v, want the fault %v", r, got, err, want)
		}
	}
}

func FuzzDecodeRecord(f *testing.F) {
	f.Add([]byte(version1))
	f.Add([]byte(`{"v":1,"verified":"9999-12-31T23:59:59-23:00","late_after":"-1"}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		r, err := Decode(value)
		if err != nil {
			return
		}
		if max(len(r.Destination), len(r.Host), len(r.Reason), len(r.VerifyReason)) > maxText {
			t.Errorf("a text is too long: %+v", r)
		}
		if again, err := Decode(Encode(r)); err != nil || again != r || !bytes.Equal(Encode(again), Encode(r)) {
			t.Errorf("%+v became %+v, %v", r, again, err)
		}
	})
}
