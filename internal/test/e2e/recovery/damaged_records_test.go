package recovery

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// segments returns a stopped member's log files, oldest first.
func segments(t *testing.T, m *harness.Member) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(m.Dir, "log", "*.wal"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no log in %s: %v", m.Dir, err)
	}
	return files
}

// patchFile finds the given text in the file and returns its offset. It lets the callback "change"
// modify the file's bytes from that offset onward.
func patchFile(t *testing.T, file, text string, change func([]byte)) (offset int) {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	at := bytes.Index(b, []byte(text))
	if at < 0 {
		t.Fatalf("%s doesn't hold %q", file, text)
	}
	change(b[at:])
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
	return at
}

// endLogAt erases the batches after the one that holds text. A member writes records of its own,
// which would prove that this batch had been synced. Package core/wal describes the format.
func endLogAt(t *testing.T, file, text string) {
	t.Helper()
	const segmentHeader, batchHeader, alignment = 512, 24, 8
	b := harness.Read(t, file)
	end := segmentHeader
	for at := bytes.Index(b, []byte(text)); end <= at; {
		end += batchHeader + int(binary.LittleEndian.Uint32(b[end:]))
		end += -end & (alignment - 1)
	}

	clear(b[end:])
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// killedWithLog returns a member that was killed while some acknowledged writes were only in its
// log, and not yet in a checkpoint.
func killedWithLog(t *testing.T) *harness.Member {
	t.Helper()
	m := harness.NewMember(t, "m1")
	m.Start(t)
	cl := harness.Connect(t, m.Client)
	for i := range 50 {
		harness.Put(t, cl, fmt.Sprintf("k%02d", i), fmt.Sprintf("value-%02d", i))
	}
	m.Kill()
	return m
}

func requireValues(t *testing.T, m *harness.Member, n int) {
	t.Helper()
	r := harness.Get(t, harness.Connect(t, m.Client), "k", clientv3.WithPrefix())
	if len(r.Kvs) != n {
		t.Errorf("got %d keys, want %d", len(r.Kvs), n)
	}
	for i, kv := range r.Kvs {
		if string(kv.Key) != fmt.Sprintf("k%02d", i) || string(kv.Value) != fmt.Sprintf("value-%02d", i) {
			t.Errorf("key %d is %v", i, kv)
		}
	}
}

func TestCorruptLogRecordIsReportedWithFileAndOffset(t *testing.T) {
	slot.Parallel(t)
	m := killedWithLog(t)
	file := segments(t, m)[0]
	at := patchFile(t, file, "value-20", func(b []byte) { b[0] ^= 1 })
	before, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second attempt to start must fail with the same error
		harness.RequireStartFails(t, m, 1, filepath.Base(file), "offset", "corrupt", "damage.md")
	}
	after, err := os.ReadFile(file)
	if err != nil || !bytes.Equal(before, after) {
		t.Errorf("the damaged file was changed (%v)", err)
	}
	patchFile(t, file, string(before[at:at+8]), func(b []byte) { b[0] ^= 1 })
	m.Start(t)
	requireValues(t, m, 50)
}

func TestATornTailIsRepaired(t *testing.T) {
	slot.Parallel(t)
	for name, tear := range map[string]func([]byte){
		"zeros":   func(b []byte) { clear(b[:4096]) },
		"garbage": func(b []byte) { copy(b, strings.Repeat("garbage!", 512)) },
		"one bit": func(b []byte) { b[3] ^= 0x80 },
	} {
		t.Run(name, func(t *testing.T) {
			m := killedWithLog(t)
			file := segments(t, m)[len(segments(t, m))-1]
			// Simulate a power failure while the last record was being written.
			endLogAt(t, file, "value-49")
			patchFile(t, file, "value-49", tear)
			m.Start(t)
			requireValues(t, m, 49)
			if !strings.Contains(m.Log(), "repaired") {
				t.Errorf("the repair isn't in the log:\n%s", harness.Tail(m.Log()))
			}
			harness.Put(t, harness.Connect(t, m.Client), "k49", "value-49")
			m.Kill()
			m.Start(t)
			requireValues(t, m, 50)
		})
	}
	t.Run("garbage behind the end", func(t *testing.T) {
		m := killedWithLog(t)
		file := segments(t, m)[len(segments(t, m))-1]
		patchFile(t, file, "value-49", func(b []byte) { copy(b[4096:], strings.Repeat("garbage!", 1024)) })
		m.Start(t)
		requireValues(t, m, 50)
	})
}
