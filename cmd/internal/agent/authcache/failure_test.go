package authcache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/sdk"
)

func inWorld(t *testing.T, test func(*testing.T, *world)) {
	synctest.Test(t, func(t *testing.T) { test(t, newWorld(t)) })
}

// beginHistory simulates a restore: the history ID changes and the revisions stay the same.
// Afterwards, the token "t0" may read the keys under the given prefix.
func (w *world) beginHistory(n uint64, prefix string) {
	w.bound = historyid.ID{Lineage: 1, History: n}
	w.roles.History, w.roles.reads = w.bound, map[string]string{"default": "/", "t0": prefix}
}

func TestNewHistoryInvalidatesVerdictsAtSameRevision(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() { w.beginHistory(1, "/a") })
		w.expect(t, "t0", "/a", nil)
		w.do(func() { w.beginHistory(2, "/b") })
		w.expect(t, "t0", "/a", sdk.ErrPermissionDenied)
		w.expect(t, "t0", "/b", nil)

		w.do(func() { w.beginHistory(3, "/c"); w.disconnected = true })
		for range 2 {
			w.expect(t, "t0", "/b", ErrUnknown)
			if w.Status().Usable {
				t.Error("the status calls the old epoch usable")
			}
			w.restart(t)
		}
	})
}

func TestAFileWithoutAHistoryAppliesUntilTheClusterAnswers(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.expect(t, "t0", "/a", nil)
		w.stop()
		if data, _ := os.ReadFile(w.file); bytes.Contains(data, []byte("history")) {
			t.Fatalf("the file is not that of an earlier release: %s", data)
		}
		w.do(func() { w.beginHistory(1, "/b"); w.disconnected = true })
		w.restart(t)
		w.expect(t, "t0", "/a", nil)
		w.do(func() { w.disconnected = false })
		<-time.After(2 * time.Second)
		w.expect(t, "t0", "/a", sdk.ErrPermissionDenied)
	})
}

func TestAnUnusableFileAllowsNothingAndIsReplaced(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"empty":     func([]byte) []byte { return []byte{} },
		"truncated": func(b []byte) []byte { return b[:len(b)-1] },
		"edited": func(b []byte) []byte {
			return bytes.Replace(b, []byte(`"users_on":true`), []byte(`"users_on":false`), 1)
		},
		"version": func(b []byte) []byte { return bytes.Replace(b, []byte("permits 1"), []byte("permits 2"), 1) },
		"wrong type": func([]byte) []byte {
			const body = `{"epoch":{"users_on":false},"callers":1}`
			return []byte(newFile("", fileFormat, nil).header([]byte(body)) + "\n" + body)
		},
		"directory": nil,
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				w.do(func() { w.disconnected = true })
				w.stop()
				data, err := os.ReadFile(w.file)
				if damage != nil {
					err = errors.Join(err, os.WriteFile(w.file, damage(data), 0o600))
				} else {
					err = errors.Join(err, os.Remove(w.file), os.Mkdir(w.file, 0o700))
				}
				if err != nil {
					t.Fatal(err)
				}
				w.restart(t)
				w.expect(t, "default", "/", ErrUnknown)
				w.do(func() { w.disconnected = false })
				<-time.After(2 * saveRetry)
				w.do(func() { w.disconnected = true })
				w.restart(t)
				w.expect(t, "default", "/", nil)
			})
		})
	}
}

func TestAFailedSaveRemovesTheOldFileAndIsRetried(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.expect(t, "t0", "/a", nil)
		<-time.After(time.Second)
		w.do(func() {
			os.MkdirAll(filepath.Join(w.file+".tmp", "obstacle"), 0o700)
			w.roles.Revision, w.roles.reads = 1, map[string]string{"default": "/"}
		})
		<-time.After(2 * maxIdleEpochAge)
		if _, err := os.Stat(w.file); err == nil || w.Status().SaveErr == nil {
			t.Fatalf("the outdated file: %v; status: %+v", err, w.Status())
		}
		// Let other pending work finish, so that only the retry can write the file.
		<-time.After(time.Minute)
		w.do(func() { os.RemoveAll(w.file + ".tmp") })
		<-time.After(saveRetry + time.Second)
		if _, err := os.Stat(w.file); err != nil || w.Status().SaveErr != nil {
			t.Errorf("after the obstacle has gone: %v; status: %+v", err, w.Status())
		}
	})
}

func TestTheStatusFollowsTheClusterAndTheDefaultUser(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		want := func(after time.Duration, want Status) {
			t.Helper()
			<-time.After(after)
			synctest.Wait()
			if got := w.Status(); got != want {
				t.Fatalf("got %+v; want %+v", got, want)
			}
		}
		fine, refused := Status{Usable: true, UsersOn: true}, Status{Usable: true, UsersOn: true, DefaultRefused: true}
		want(0, fine)
		w.do(func() { w.disconnected = true })
		want(maxIdleEpochAge+requestTimeout+time.Second, Status{Usable: true, UsersOn: true, ConfirmErr: sdk.ErrUnavailable})
		w.do(func() { w.disconnected = false })
		want(2*time.Second, fine)

		w.do(func() { w.roles.reads = nil }) // simulates a wrong password in the password file
		w.restart(t)
		want(0, refused)
		w.expect(t, "default", "/", sdk.ErrUnauthenticated)
		w.do(func() { w.roles.reads = map[string]string{"default": "/"} })
		want(defaultUserRetry, fine)
		w.do(func() { w.roles.reads = nil })
		w.RecheckDefault()
		want(0, refused)
		w.do(func() { w.roles.Enabled = false })
		want(maxIdleEpochAge+time.Second, Status{Usable: true})
	})
}

func TestARevocationTakesEffectWithinASecondWithoutAnyWrite(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.expect(t, "t0", "/a", nil)
		w.do(func() { w.roles.Revision, w.roles.reads = 1, map[string]string{"t0": "/b"} })
		<-time.After(maxEpochAge)
		w.expect(t, "t0", "/a", sdk.ErrPermissionDenied)
	})
}

func TestOnlyTheFirstCheckOfAnOutageWaits(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.expect(t, "t0", "/a", nil)
		w.do(func() { w.disconnected = true; w.written++ })
		start := time.Now()
		for range 10 {
			w.expect(t, "t0", "/a", nil)
		}
		if waited := time.Since(start); waited > fallbackTimeout {
			t.Errorf("the checks took %v", waited)
		}
		<-time.After(time.Minute)
		start = time.Now()
		w.expect(t, "t0", "/a", nil)
		w.expect(t, "t1", "/a", ErrUnknown)
		if waited := time.Since(start); waited > 0 {
			t.Errorf("checks during a known outage took %v", waited)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := w.Check(ctx, w.caller("t0"), Question{Key: "/a"}); !errors.Is(err, context.Canceled) {
			t.Errorf("a canceled check returned %v", err)
		}
	})
}

func TestFailedRequestIsNotCached(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		var answer error
		caller := &Caller{Token: "t", Ask: func(context.Context, Question) error { return answer }}
		check := func(key string, given, want error) {
			t.Helper()
			w.do(func() { answer = given })
			if got := w.Check(t.Context(), caller, Question{Key: key}); !errors.Is(got, want) {
				t.Fatalf("%s, with the answer %v: got %v; want %v", key, given, got, want)
			}
		}
		check("/a", sdk.ErrNoLeader, sdk.ErrNoLeader)
		check("/a", nil, nil)
		check("/b", sdk.ErrPermissionDenied, sdk.ErrPermissionDenied)
		check("/b/x", nil, nil) // The denial of /b does not apply to the longer key /b/x.
		<-time.After(maxTokenAge)
		check("/a", sdk.ErrNoLeader, nil)
		check("/b", sdk.ErrNoLeader, sdk.ErrPermissionDenied)
		long := strings.Repeat("x", maxKeyBytes+1)
		check(long, nil, nil)
		check(long, sdk.ErrNoLeader, sdk.ErrNoLeader)
	})
}

func TestVerdictIsNotCachedIfRolesChangeDuringRequest(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		synctest.Wait()
		requests := 0
		caller := &Caller{Token: "t", Ask: func(context.Context, Question) error {
			if requests++; requests > 1 {
				return sdk.ErrPermissionDenied
			}
			w.do(func() { w.roles.Revision++; w.written++ })
			<-time.After(2 * maxEpochAge)
			return nil
		}}
		for _, want := range []error{nil, sdk.ErrPermissionDenied} {
			if got := w.Check(t.Context(), caller, Question{Key: "/a"}); !errors.Is(got, want) {
				t.Errorf("got %v; want %v", got, want)
			}
		}
	})
}

func TestStoredVerdictsApplyOnlyToTheirCallerAndOperation(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		allow := func(context.Context, Question) error { return nil }
		read, write := Question{Key: "/r"}, Question{Key: "/w", Write: true}
		for _, caller := range []*Caller{{Token: "s3cret-token", Ask: allow}, {Name: "ann", Password: "s3cret", Ask: allow}} {
			if err := errors.Join(w.Check(t.Context(), caller, read), w.Check(t.Context(), caller, write)); err != nil {
				t.Fatal(err)
			}
		}
		w.do(func() { w.disconnected = true })
		w.restart(t)
		<-time.After(requestTimeout + time.Second)
		if data, _ := os.ReadFile(w.file); bytes.Contains(data, []byte("s3cret")) {
			t.Errorf("the file holds a secret: %s", data)
		}
		token := &Caller{Token: "s3cret-token"}
		for i, c := range []struct {
			caller *Caller
			q      Question
			want   error
		}{
			{token, write, nil},
			{token, Question{Key: "/r/x"}, nil},
			{token, Question{Key: "/"}, ErrUnknown},
			{token, Question{Key: "/r", Write: true}, ErrUnknown},
			{token, Question{Key: "/w"}, ErrUnknown},
			{token, Question{Key: "/w/x", Write: true}, ErrUnknown},
			{&Caller{}, read, sdk.ErrUnauthenticated},
			{&Caller{Name: "ann", Password: "s3cret"}, read, nil},
			{&Caller{Name: "ann", Password: "wrong"}, read, ErrUnknown},
			{&Caller{Name: "ann", Configured: true}, read, ErrUnknown},
		} {
			if got := w.Check(t.Context(), c.caller, c.q); !errors.Is(got, c.want) {
				t.Errorf("case %d: got %v; want %v", i, got, c.want)
			}
		}
	})
}

func TestLeastRecentlyUsedCallerIsEvicted(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() {
			for i := range maxCallers + 1 {
				w.roles.reads[fmt.Sprint("u", i)] = "/"
			}
		})
		for i := range maxCallers + 1 {
			w.expect(t, "t0", "/a", nil)
			w.expect(t, fmt.Sprint("u", i), "/", nil)
			<-time.After(time.Millisecond)
		}
		w.do(func() { w.disconnected = true })
		<-time.After(time.Minute)
		w.expect(t, "t0", "/a", nil)
		w.expect(t, fmt.Sprint("u", maxCallers), "/", nil)
		w.expect(t, "u0", "/", ErrUnknown)
	})
}
