package recovery

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/s3test"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// launchRunner starts `muster backup run` with a short interval.
func launchRunner(t *testing.T, env []string, args ...string) *harness.Process {
	t.Helper()
	p := harness.Start(t, program.NewOutput(), "", env, harness.Muster,
		slices.Concat([]string{"backup", "run", "--interval=50ms", "--data-dir", t.TempDir()}, args)...)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the runner:\n%s", harness.Tail(p.Log()))
		}
	})
	return p
}

// awaitArchived waits until the archive can restore a revision, and requires a single timeline.
func awaitArchived(t *testing.T, store blob.Store, revision int64) {
	t.Helper()
	harness.Eventually(t, fmt.Sprint("the archive has revision ", revision), func() bool {
		v, err := vault.Open(t.Context(), store, agefile.Keys{})
		if err != nil {
			return false
		}
		c, err := v.Catalog(t.Context())
		if err != nil {
			return false
		}
		if len(c.Timelines) > 1 {
			t.Fatalf("the archive has %d timelines", len(c.Timelines))
		}
		_, err = c.Plan(moment.Moment{Revision: revision}, "")
		return err == nil
	})
}

func TestRunnerLeavesAFrozenMember(t *testing.T) {
	slot.Parallel(t)
	c, dir := harness.StartCluster(t, 3, "--unsafe-no-fsync"), t.TempDir()
	store := harness.Must[blob.Store](t)(blob.Open(dir, blob.Options{}))
	runner := launchRunner(t, nil, "--to", dir, "--unencrypted", "--endpoints", strings.Join(c.Endpoints(), ","))
	runner.Await(t, harness.WaitTimeout, "took a base")
	i := slices.IndexFunc(c.Members, func(m *harness.Member) bool {
		return strings.Contains(runner.Log(), "endpoint="+m.Client)
	})
	others := slices.Delete(slices.Clone(c.Members), i, i+1)
	c.MakeLeader(t, harness.Connect(t, c.Endpoints()...), others[0])
	c.Members[i].Pause(t)
	defer c.Members[i].Resume(t)
	awaitArchived(t, store, harness.Put(t, harness.Connect(t, others[0].Client), "k", "v").Header.Revision)
}

func TestEnrolledRunnerReportsItsStateFromS3(t *testing.T) {
	slot.Parallel(t)
	c, s3 := harness.StartManaged(t, 1, "--unsafe-no-fsync"), s3test.Start(t)
	bucket, metrics, keyFile := s3.Bucket(t), harness.FreePort(t), filepath.Join(t.TempDir(), "key")
	key := harness.Must[*age.X25519Identity](t)(age.GenerateX25519Identity())
	if err := os.WriteFile(keyFile, []byte(key.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	env := slices.Concat(c.Environ(), s3.Env())
	backup := func(args ...string) harness.Result {
		return harness.RunProgram(t, append(env, "MUSTERCTL_PROFILE=default"), "", harness.Muster,
			append([]string{"backup"}, args...)...)
	}
	awaitProblems := func(late, unverified bool) (text string) {
		t.Helper()
		harness.Eventually(t, fmt.Sprintf("late is %v and unverified is %v", late, unverified), func() bool {
			text = c.TryCtl(t, "doctor").Stdout
			return strings.Contains(text, "is late") == late && strings.Contains(text, "is not verified") == unverified
		})
		return text
	}
	flags := slices.Concat(s3.Args(), []string{"--recipient", key.Recipient().String(), "--late-after=1s", "--name=a", "--data-dir", t.TempDir()})

	token := c.TokenFile(t, "--for=backup")
	backup(slices.Concat([]string{"run", "--to=s3://missing", "--enroll-file", token}, flags)...).Says(t, 1, "bucket")
	harness.WantText(t, c.Ctl(t, "identity", "list"), "backup.a", "muster-backup")
	runner := launchRunner(t, s3.Env(), append(flags, "--to", bucket, "--metrics-listen", metrics)...)
	awaitProblems(false, true)
	harness.WantText(t, harness.MustRequest(t, "", "GET", metrics+"/metrics", ""), "muster_backup_active 1",
		`muster_backup_uploaded_bytes_total{kind="base"}`, harness.ExpiryMetric("client"))

	id, _, _ := strings.Cut(c.Ctl(t, "member", "list"), ",")
	c.Ctl(t, "member", "update", id, "--peer-urls", c.Members[0].URL(c.Members[0].Peer))
	s3.Stop()
	c.Ctl(t, "put", "k", "written during the outage")
	// Until the first upload has failed, the runner reports only that it is behind.
	harness.Eventually(t, "doctor names the failing upload", func() bool {
		return strings.Contains(awaitProblems(true, true), "cannot upload the log")
	})
	s3.Restart()
	awaitProblems(false, true)
	harness.WantText(t, backup(append([]string{"log", "--from", bucket, "--identity", keyFile, "--values"},
		s3.Args()...)...).Stdout, "written during the outage", "client:admin  member update")

	backup("forget", bucket).Says(t, 1, "stop its runners first")
	stop := func() {
		runner.Signal(t, syscall.SIGTERM)
		if state := runner.Wait(t, harness.WaitTimeout); !state.Success() {
			t.Errorf("the runner ended with %v", state)
		}
	}
	stop()
	runner = launchRunner(t, s3.Env(), append(flags, "--to", bucket, "--identity", keyFile)...)
	awaitProblems(false, false)
	recordKey, _, _ := strings.Cut(c.Ctl(t, "get", backupstatus.RecordPrefix, "--prefix", "--keys-only"), "\n")
	var record backupstatus.Record
	harness.Eventually(t, "the runner has recorded its verification", func() bool {
		record, _ = backupstatus.Decode([]byte(c.Ctl(t, "get", recordKey, "--print-value-only")))
		return !record.Verified.IsZero()
	})
	record.Lost, record.Loss = time.Now(), "a base is missing"
	c.Ctl(t, "put", recordKey, string(backupstatus.Encode(record)))
	harness.WantText(t, backup("forget", bucket).Stdout, "no longer reported")
	backup("forget", bucket).Says(t, 1, "stop its runners first")
	stop()
	harness.WantText(t, awaitProblems(true, false), "has stopped")
	backup("forget", "s3://other").Says(t, 1, bucket)
	harness.WantText(t, backup("forget", bucket+"/").Stdout, "forgotten")
	awaitProblems(false, false)
}
