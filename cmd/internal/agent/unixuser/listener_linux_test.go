package unixuser

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAUserIsKnownAndLimitedWhileItHasConnections(t *testing.T) {
	t.Chdir(t.TempDir()) // a socket's path must be short
	l := Listen(must.Get(net.Listen("unix", "socket")), slog.New(slog.DiscardHandler))
	defer l.Close()
	accepted := make(chan net.Conn)
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			accepted <- c
		}
	}()
	connect := func() net.Conn {
		must.Get(net.Dial("unix", "socket")).Close()
		return <-accepted
	}

	var open []net.Conn
	for range MaxConnections {
		open = append(open, connect())
	}
	first := open[0].RemoteAddr().(*User)
	if got, want := first.Name(), must.Get(user.Current()).Username; got != want {
		t.Errorf("got the user %s, want %s", got, want)
	}
	excess := must.Get(net.Dial("unix", "socket"))
	defer excess.Close()
	if _, err := excess.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("a connection past the limit got %v, want to be closed", err)
	}

	for _, c := range open {
		c.Close()
	}
	next := connect()
	defer next.Close()
	if next.RemoteAddr() == first {
		t.Error("the user's name has outlasted its last connection")
	}
}

func TestAUserOutsideThePasswordFileIsNamedByGetent(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	// No test can add a user to the machine's directory.
	answer := func(name string) {
		script := "#!/bin/sh\necho '" + name + ":*:'$2':1::/:/bin/false'\n"
		if err := os.WriteFile(filepath.Join(dir, "getent"), []byte(script), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	synctest.Test(t, func(t *testing.T) {
		u := &User{id: 3999999999}
		if got := u.Name(); got != "3999999999" {
			t.Errorf("without a directory, the name is %s", got)
		}
		for _, c := range []struct{ entry, want string }{
			{"4000", "3999999999"},
			{"two words", "3999999999"},
			{"ann@example.com", "ann@example.com"},
			{"renamed", "ann@example.com"},
		} {
			answer(c.entry)
			<-time.After(retryAfter)
			if got := u.Retry(); got != c.want {
				t.Errorf("with the entry %q, the name is %s, want %s", c.entry, got, c.want)
			}
		}
	})
}
