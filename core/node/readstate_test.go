package node

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestMemberReportsThatItDoesNotServeAfterTheMajorityWasReverted(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ lost, written int }{"behind": {5, 40}, "ahead": {200, 1}} {
		synctest.Test(t, func(t *testing.T) {
			// The member rejects entries endlessly, so without latency the fake clock would stop.
			ms := newClusterOn(t, 3, func(c *Config) {
				c.NoSync, c.Dial = true, dialSlow
				c.RequestTimeout, c.ConfirmInterval = time.Second, time.Second
			})
			stop := func() {
				for _, m := range ms {
					m.stop(t)
				}
			}
			run := func(ms []*member, writes int) {
				for _, m := range ms {
					m.restart(t)
				}
				ms[0].ready(t)
				for range writes {
					if err := ms[0].put(t, "k", "v"); err != nil {
						t.Fatal(err)
					}
				}
				<-time.After(time.Second)
			}

			stop()
			images := []string{t.TempDir(), t.TempDir()}
			for i, image := range images {
				if err := os.CopyFS(image, os.DirFS(ms[i].cfg.Dir)); err != nil {
					t.Fatal(err)
				}
			}
			run(ms, c.lost)
			stop()
			for i, image := range images {
				if err := errors.Join(os.RemoveAll(ms[i].cfg.Dir), os.Rename(image, ms[i].cfg.Dir)); err != nil {
					t.Fatal(err)
				}
			}
			// Further elections put the new entries in a later term than the lost ones.
			for range 3 {
				run(ms[:2], 0)
				ms[0].stop(t)
				ms[1].stop(t)
			}
			run(ms[:2], c.written)
			ms[2].restart(t)

			<-time.After(3 * time.Second)
			for i, want := range []ReadState{Serving, Serving, NotServing} {
				if got := ms[i].Status().Reads; got != want {
					t.Errorf("%s: member %d is %q (%v), want %q", name, i, got, ms[i].Err(), want)
				}
			}
		})
	}
}
