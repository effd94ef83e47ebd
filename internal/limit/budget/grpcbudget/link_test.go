package grpcbudget

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/limit/budget"
)

func TestStreamsThatShareABusyLinkAreNotReclaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		go io.Copy(io.Discard, client)
		c, b := Wrap(server), budget.New(3<<20)
		ctx := peer.NewContext(t.Context(), &peer.Peer{LocalAddr: c.LocalAddr()})
		for range 45 {
			NewSender(ctx, b, func() string { return "a" }).Track(mem.BufferSlice{mem.SliceBuffer(make([]byte, 64<<10))})
		}
		for range 20 {
			<-time.After(time.Second)
			if _, err := c.Write(make([]byte, 32<<10)); err != nil {
				t.Fatal(err)
			}
		}
		if s := b.Stats(); s.Used < s.Limit || s.Reclaimed != 0 {
			t.Errorf("while the client reads: %+v", s)
		}
		<-time.After(budget.MaxWait)
		if s := b.Stats(); s.Reclaimed == 0 {
			t.Errorf("after the client has stopped: %+v", s)
		}
		c.Close()
		<-time.After(time.Minute)
	})
}
