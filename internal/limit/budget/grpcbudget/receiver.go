package grpcbudget

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/limit/budget"
)

// transportStream is the part of grpc-go's server stream that this package uses.
type transportStream interface {
	ReadMessageHeader(header []byte) error
	Read(n int) (mem.BufferSlice, error)
	RecvCompress() string
	WriteStatus(*status.Status) error
}

// Receiver reads requests in place of grpc's RecvMsg, which lets the client send a whole message
// before the handler learns its size.
type Receiver struct {
	Budget *budget.Budget
	Codec  encoding.CodecV2
	// MaxBytes is the maximum size of a message, both before and after decompression.
	MaxBytes int
	// Account returns the account of a call. It is called only for large requests.
	Account func(context.Context) string
	// Exhausted is the status error for a request that gets no memory, or that stalls while the
	// budget is full.
	Exhausted error
	// Waitlist, if set, bounds how many large requests may wait for memory.
	Waitlist *Waitlist
	// Relayed, if set, reports whether a call comes from a handler whose own request is already
	// charged to the budget. In-process calls always count as relayed.
	Relayed func(context.Context) bool
}

// copies is how many copies of a request its handler is assumed to keep in memory.
const copies = 2

// headerSize is the size of a message's compression flag and length.
const headerSize = 5

var headers = sync.Pool{New: func() any { return new([headerSize]byte) }}

// Receive reads the call's next request into m. The call is identified by ctx. If single is set,
// the client must send exactly one request. Errors are io.EOF or status errors.
//
// A large request stays charged to the inbound budget until the caller closes the returned Hold,
// which is nil for a small request and after an error. A compressed request counts at its
// uncompressed size.
func (r *Receiver) Receive(ctx context.Context, m any, single bool) (_ *budget.Hold, err error) {
	stream, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream)
	if !ok {
		return nil, status.Error(codes.Internal, "the gRPC transport does not support reading requests under a memory budget")
	}
	buf := headers.Get().(*[headerSize]byte)
	defer headers.Put(buf)
	header := buf[:]
	if err := stream.ReadMessageHeader(header); err != nil {
		if single && errors.Is(err, io.EOF) {
			return nil, status.Error(codes.Internal, "cardinality violation: received no request message from non-client-streaming RPC")
		}
		return nil, readError(err)
	}
	size := int64(binary.BigEndian.Uint32(header[1:]))
	if size > int64(r.MaxBytes) {
		return nil, status.Errorf(codes.ResourceExhausted, "grpc: received message larger than max (%d vs. %d)", size, r.MaxBytes)
	}
	compressed := header[0] != 0
	if compressed && (header[0] != 1 || encoding.GetCompressor(stream.RecvCompress()) == nil) {
		return nil, status.Errorf(codes.Internal, "grpc: unexpected payload format %d with encoding %q", header[0], stream.RecvCompress())
	}
	// For a compressed message, reserve the maximum size until the real size is known. Reserving
	// less and then waiting for the rest could deadlock.
	reserved := int(size)
	if compressed {
		reserved = r.MaxBytes
	}
	var hold *budget.Hold
	if size > budget.Small {
		if hold, err = r.reserve(ctx, stream, reserved); err != nil {
			return nil, err
		}
	}
	defer func() {
		hold.Busy()
		if err != nil {
			hold.Close()
		}
	}()
	data, err := readBody(ctx, stream, header, single, hold)
	if err != nil {
		return nil, err
	}
	defer data.Free()
	if !compressed {
		if err := r.Codec.Unmarshal(data, m); err != nil {
			return nil, unmarshalError(err)
		}
		return hold, nil
	}
	limit := r.MaxBytes
	if size <= budget.Small {
		limit = min(limit, budget.Small)
	}
	plain, err := decompress(stream.RecvCompress(), data, limit)
	if errors.Is(err, errTooLarge) && limit < r.MaxBytes {
		if hold, err = r.reserve(ctx, stream, reserved); err != nil {
			return nil, err
		}
		hold.Busy()
		plain, err = decompress(stream.RecvCompress(), data, r.MaxBytes)
	}
	if errors.Is(err, errTooLarge) {
		return nil, status.Errorf(codes.ResourceExhausted, "grpc: received message after decompression larger than max %d", r.MaxBytes)
	} else if err != nil {
		return nil, status.Errorf(codes.Internal, "grpc: failed to decompress the received message: %v", err)
	}
	defer plain.Free()
	hold.Release(copies * (reserved - plain.Len()))
	if err := r.Codec.Unmarshal(plain, m); err != nil {
		return nil, unmarshalError(err)
	}
	return hold, nil
}

// reserve waits for memory for a request of the given size.
func (r *Receiver) reserve(ctx context.Context, stream transportStream, size int) (*budget.Hold, error) {
	account := r.Account(ctx)
	hold := r.Budget.Inbound().Open(account, func() { _ = stream.WriteStatus(status.Convert(r.Exhausted)) })
	if inProcess(ctx) || r.Relayed != nil && r.Relayed(ctx) {
		// Charge without waiting. The calling handler already holds memory for its own request, so
		// handlers could deadlock if they waited for more.
		hold.Charge(copies * size)
		hold.Busy()
	} else if err := r.Waitlist.Acquire(ctx, account, hold, copies*size); err != nil {
		if errors.Is(err, budget.ErrExhausted) {
			return nil, r.Exhausted
		}
		return nil, readError(err)
	}
	return hold, nil
}

// readBody reads the message that header announces, and records the client's progress in the given
// Hold.
func readBody(ctx context.Context, stream transportStream, header []byte, single bool, hold *budget.Hold) (mem.BufferSlice, error) {
	if hold != nil {
		defer hold.Busy()
		if c := connOf(ctx); c != nil {
			id := streamID(ctx)
			c.observe(id, hold)
			defer c.observe(id, nil)
		}
	}
	data, err := stream.Read(int(binary.BigEndian.Uint32(header[1:])))
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return nil, readError(err)
	}
	if single {
		if err = stream.ReadMessageHeader(header); err == nil {
			err = status.Error(codes.Internal, "cardinality violation: received multiple request messages for non-client-streaming RPC")
		}
		if !errors.Is(err, io.EOF) {
			data.Free()
			return nil, readError(err)
		}
	}
	return data, nil
}

func unmarshalError(err error) error {
	return status.Errorf(codes.Internal, "grpc: failed to unmarshal the received message: %v", err)
}

var errTooLarge = errors.New("the decompressed message exceeds the limit")

// decompress returns errTooLarge if data expands to more than limit bytes.
func decompress(name string, data mem.BufferSlice, limit int) (mem.BufferSlice, error) {
	packed := data.Reader()
	defer func() { _ = packed.Close() }() // Close only frees buffers
	unpacked, err := encoding.GetCompressor(name).Decompress(packed)
	if err != nil {
		return nil, err
	}
	plain, err := mem.ReadAll(io.LimitReader(unpacked, int64(limit)+1), mem.DefaultBufferPool())
	if err == nil && plain.Len() > limit {
		err = errTooLarge
	}
	if err != nil {
		plain.Free()
		return nil, err
	}
	return plain, nil
}

func readError(err error) error {
	if _, ok := status.FromError(err); ok || errors.Is(err, io.EOF) {
		return err
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return status.Error(codes.Internal, err.Error())
	}
	return status.FromContextError(err).Err()
}
