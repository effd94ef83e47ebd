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

	"github.com/musterhq/muster/internal/budget"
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
	// MaxBytes is the size of the largest message, compressed or not.
	MaxBytes int
	// Account returns the account of a call. It is called only for large requests.
	Account func(context.Context) string
	// Exhausted is the status error for a request that finds no room, or stalls in a full budget.
	Exhausted error
	// Waitlist, if set, bounds the large requests that wait for room.
	Waitlist *Waitlist
	// Relayed, if set, identifies further calls that a handler within the budget makes.
	Relayed func(context.Context) bool
}

// copies is how many times a handler is assumed to hold the bytes of a request.
const copies = 2

// headerSize is that of a message's compression flag and length.
const headerSize = 5

var headers = sync.Pool{New: func() any { return new([headerSize]byte) }}

// Receive reads the next request of the call that ctx belongs to into m. If only is set, the client
// must send exactly one. Errors are io.EOF or status errors.
//
// A large request stays charged to the inbound budget until the caller closes the returned hold,
// which is nil for a small request and after an error.
func (r *Receiver) Receive(ctx context.Context, m any, only bool) (*budget.Hold, error) {
	stream, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream)
	if !ok {
		return nil, status.Error(codes.Internal, "the gRPC transport does not support reading within a budget")
	}
	buf := headers.Get().(*[headerSize]byte)
	defer headers.Put(buf)
	header := buf[:]
	if err := stream.ReadMessageHeader(header); err != nil {
		if only && errors.Is(err, io.EOF) {
			return nil, status.Error(codes.Internal, "cardinality violation: received no request message from non-client-streaming RPC")
		}
		return nil, readError(err)
	}
	size := int64(binary.BigEndian.Uint32(header[1:]))
	if size > int64(r.MaxBytes) {
		return nil, status.Errorf(codes.ResourceExhausted, "grpc: received message larger than max (%d vs. %d)", size, r.MaxBytes)
	}
	if size <= budget.Small {
		return nil, r.read(stream, header, m, only)
	}
	account := r.Account(ctx)
	hold := r.Budget.Inbound().Open(account, func() { _ = stream.WriteStatus(status.Convert(r.Exhausted)) })
	if inProcess(ctx) || r.Relayed != nil && r.Relayed(ctx) {
		// The handler that calls holds room for its own request. If it waited for more, handlers
		// would wait for each other.
		hold.Charge(copies * int(size))
		hold.Busy()
	} else if err := r.Waitlist.Acquire(ctx, account, hold, copies*int(size)); err != nil {
		if errors.Is(err, budget.ErrExhausted) {
			return nil, r.Exhausted
		}
		return nil, readError(err)
	}
	defer hold.Busy()
	if c := connOf(ctx); c != nil {
		id := streamID(ctx)
		c.observe(id, hold)
		defer c.observe(id, nil)
	}
	if err := r.read(stream, header, m, only); err != nil {
		hold.Close()
		return nil, err
	}
	return hold, nil
}

// read reads and decodes the message that header announces.
func (r *Receiver) read(stream transportStream, header []byte, m any, only bool) error {
	format := header[0]
	data, err := stream.Read(int(binary.BigEndian.Uint32(header[1:])))
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return readError(err)
	}
	defer data.Free()
	if only {
		if err := stream.ReadMessageHeader(header); err == nil {
			return status.Error(codes.Internal, "cardinality violation: received multiple request messages for non-client-streaming RPC")
		} else if !errors.Is(err, io.EOF) {
			return readError(err)
		}
	}
	plain := data
	if format != 0 {
		if plain, err = r.decompress(format, stream.RecvCompress(), data); err != nil {
			return err
		}
		defer plain.Free()
	}
	if err := r.Codec.Unmarshal(plain, m); err != nil {
		return status.Errorf(codes.Internal, "grpc: failed to unmarshal the received message: %v", err)
	}
	return nil
}

func (r *Receiver) decompress(format byte, name string, data mem.BufferSlice) (mem.BufferSlice, error) {
	compressor := encoding.GetCompressor(name)
	if format != 1 || compressor == nil {
		return nil, status.Errorf(codes.Internal, "grpc: unexpected payload format %d with encoding %q", format, name)
	}
	packed := data.Reader()
	defer func() { _ = packed.Close() }() // it only frees buffers
	var plain mem.BufferSlice
	unpacked, err := compressor.Decompress(packed)
	if err == nil {
		plain, err = mem.ReadAll(io.LimitReader(unpacked, int64(r.MaxBytes)+1), mem.DefaultBufferPool())
	}
	switch {
	case err != nil:
		err = status.Errorf(codes.Internal, "grpc: failed to decompress the received message: %v", err)
	case plain.Len() > r.MaxBytes:
		err = status.Errorf(codes.ResourceExhausted, "grpc: received message after decompression larger than max %d", r.MaxBytes)
	default:
		return plain, nil
	}
	plain.Free()
	return nil, err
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
