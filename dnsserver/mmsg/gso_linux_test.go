package mmsg

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// Replies of equal length to one client are queued as one message, whether or not sending it
// succeeds.
func TestEqualLengthRepliesAreCoalesced(t *testing.T) {
	for listens, second := range map[string]string{"127.0.0.1:0": "127.0.0.1", "0.0.0.0:0": "127.0.0.2", "[::]:0": "127.0.0.2"} {
		for _, refused := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s refused %v", listens, refused), func(t *testing.T) {
				server := listen(t, listens, ListenConfig{})
				client := dial(t, server, "127.0.0.1")
				other := dial(t, server, second)
				const each = 6
				for _, c := range []*Conn{client, other} {
					out := c.NewBatch(each, 64, 64)
					for i := range each {
						out.Queue(i, copy(out.Out(), fmt.Sprint(i)))
					}
					if err := out.Flush(); err != nil {
						t.Fatal(err)
					}
				}
				b := server.NewBatch(2*each, 64, 64)
				if n, err := b.Recv(); n != 2*each || err != nil {
					t.Fatal(n, err)
				}
				// Replies with these lengths are coalesced into three messages. The first message
				// holds four replies, and the other two hold one each.
				lengths := [each]int{9, 9, 9, 5, 9, 10}
				for i := range 2 * each {
					b.Queue(i, copy(b.Out(), strings.Repeat(string(b.Packet(i)), lengths[i%each])))
				}
				if server.gso.Load() && len(b.queued) != 6 {
					t.Errorf("%d messages, want 6", len(b.queued))
				}
				if refused {
					for m := range b.queued {
						h := &b.sendHdrs[m].hdr
						if b.queued[m].length > 1 {
							// an invalid destination makes the send fail
							h.Name, h.Namelen = nil, unix.SizeofSockaddrInet6
						}
					}
				}
				if err := b.Flush(); err != nil {
					t.Fatal(err)
				}
				for _, c := range []*Conn{client, other} {
					in, got := c.NewBatch(each, 64, 64), 0
					for got < each {
						n, err := in.Recv()
						if err != nil {
							t.Fatalf("after %d replies: %v", got, err)
						}
						for i := range n {
							if want := strings.Repeat(fmt.Sprint(got), lengths[got]); string(in.Packet(i)) != want {
								t.Errorf("got %q, want %q", in.Packet(i), want)
							}
							got++
						}
					}
				}
			})
		}
	}
}
