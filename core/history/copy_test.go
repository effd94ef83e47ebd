package history

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/must"
)

// recordDaily records an event for each action, in a file of its own.
func recordDaily(l *Log, actions ...string) {
	for _, action := range actions {
		l.Record(Event{Kind: Access, Action: action})
		<-time.After(fileSpan + time.Hour)
	}
}

func TestCopyResumesAfterARestartAndAddsNoDuplicates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peer, fs := open(t, vfs.NewMem(), "/h", Bootstrap), vfs.NewMem()
		recordDaily(peer, "a", "b", "c")
		joiner := open(t, fs, "/h", Restart)
		both := Event{Time: time.Now(), ID: "d", Kind: Access, Action: "d"}
		peer.Add(both)
		joiner.Add(both)

		reads := 0
		read := func(c Chunk) ([]byte, error) {
			if reads++; reads == 3 {
				return nil, io.ErrUnexpectedEOF
			}
			return peer.ReadChunk(c)
		}
		if err := joiner.Copy(must.Get(peer.Index()), read); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Fatalf("got %v, want the peer's error", err)
		}
		expect(t, everything(), "d c began", joiner)

		joiner.Close()
		joiner = open(t, fs, "/h", Restart)
		for range 2 {
			must.Do(t, joiner.Copy(must.Get(peer.Index()), read))
		}
		expect(t, everything(), "d c b a", joiner)
		expect(t, everything(), "d c b a", joiner, peer)
		if reads != 5 {
			t.Errorf("got %d reads, want one for each of 4 files and the failed one", reads)
		}
	})
}

func TestCopiesAreCopiedOnAndExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, vfs.NewMem(), "/h", Restart)
		began := l.Began()
		for _, action := range []string{"a", "b", "c"} {
			recordDaily(l, action)
			next := open(t, vfs.NewMem(), "/h", Restart)
			must.Do(t, next.Copy(must.Get(l.Index()), l.ReadChunk))
			l = next
		}
		expect(t, everything(), "c b a began", l)
		if !l.Began().Equal(began) {
			t.Errorf("the history begins at %v, want %v", l.Began(), began)
		}
		recent := everything()
		recent.Since = time.Now().Add(-fileSpan - 2*time.Hour)
		expect(t, recent, "c", l)

		<-time.After(DefaultRetention - fileSpan)
		l.Expire()
		expect(t, everything(), "c began trimmed", l)
	})
}

func TestCopyReachesTheJoinersFirstCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peer, joiner := open(t, vfs.NewMem(), "/h", Bootstrap), open(t, vfs.NewMem(), "/h", Restart)
		joiner.SkipTo(0, 0)
		recordDaily(peer, "a", "b")
		joiner.SkipTo(9, time.Now().UnixNano())
		must.Do(t, joiner.Copy(must.Get(peer.Index()), peer.ReadChunk))
		expect(t, everything(), "b a", joiner)
	})
}

func TestLargeFileIsCopiedInChunks(t *testing.T) {
	peer := open(t, vfs.NewMem(), "/h", Bootstrap)
	const events = 3 * chunkSize / maxText
	for range events {
		peer.Record(Event{Kind: Change, Detail: strings.Repeat("x", maxText)})
	}
	joiner := open(t, vfs.NewMem(), "/h", Restart)
	must.Do(t, joiner.Copy(must.Get(peer.Index()), peer.ReadChunk))

	p := joiner.Read(Query{Kinds: Kinds, Root: true, Limit: events}, nil)
	if len(p.Events) != events || len(p.Gaps) > 0 {
		t.Errorf("got %d events and the gaps %v, want %d and none", len(p.Events), p.Gaps, events)
	}
	if _, err := peer.ReadChunk(Chunk{Kind: Change, Name: stateFile}); err == nil {
		t.Error("a file that the index does not list was served")
	}
}
