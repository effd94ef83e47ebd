package grpcbudget

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
)

func TestABurstDoesNotClogTheConnectionOfAClientThatReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const calls = 3 * cloggedBytes / (sampleRate * (Tiny + callOverhead))
		served := make(chan context.Context, calls)
		c := serveWindowless(t, func(ss grpc.ServerStream) error {
			served <- ss.Context()
			return ss.SendMsg(CountUnread(ss.Context(), mem.BufferSlice{mem.SliceBuffer(make([]byte, Tiny))}))
		})
		for i := range uint32(calls) {
			c.call(2*i + 1)
		}
		if err := c.framer.WriteWindowUpdate(1, 2*Tiny); err != nil {
			t.Fatal(err)
		}
		ctx := <-served
		synctest.Wait()
		if Clogged(ctx) {
			t.Error("clogged although the client has just read a reply")
		}
		<-time.After(cloggedTime)
		if !Clogged(ctx) {
			t.Error("not clogged although the client has stopped reading")
		}
	})
}
