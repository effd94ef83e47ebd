package wal

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/base/varint"
)

const (
	batchHeaderSize = 24
	batchAlign      = 8

	kindData   = 1 // payload is a list of records
	kindClosed = 2 // written by Close; no payload
)

const (
	recHardState = 1 // uvarint term, vote, commit
	recEntry     = 2 // byte type, uvarint term, index, length, then the data
)

var (
	castagnoli      = crc32.MakeTable(crc32.Castagnoli)
	zeroBatchHeader [batchHeaderSize]byte
)

// errBatch means that there is no valid batch at an offset.
var errBatch = errors.New("no valid batch")

func padded(n int) int64 { return int64(n+batchAlign-1) &^ (batchAlign - 1) }

// crcSeed returns a checksum seed that is specific to one segment.
func crcSeed(salt, seq uint64) uint32 {
	var b [16]byte
	binary.LittleEndian.PutUint64(b[:], salt)
	binary.LittleEndian.PutUint64(b[8:], seq)
	return crc32.Checksum(b[:], castagnoli)
}

// batchHeader is the decoded header that precedes a batch's payload.
type batchHeader struct {
	length     uint32
	payloadCRC uint32
	watermark  int64
	kind       uint32
}

// headerCRC returns the checksum of a batch header. It covers the offset too, so that a misdirected
// write is detected.
func headerCRC(seed uint32, h []byte, off int64) uint32 {
	return crc32.Update(seed^uint32(off), castagnoli, h[:20])
}

// frameBatch fills in the batch header at the start of b and pads the end of b.
func frameBatch(b []byte, seed uint32, off, watermark int64, kind uint32) []byte {
	payload := b[batchHeaderSize:]
	le := binary.LittleEndian
	le.PutUint32(b[0:], uint32(len(payload)))
	le.PutUint32(b[4:], crc32.Update(seed, castagnoli, payload))
	le.PutUint64(b[8:], uint64(watermark))
	le.PutUint32(b[16:], kind)
	le.PutUint32(b[20:], headerCRC(seed, b, off))
	return append(b, zeroBatchHeader[:padded(len(b))-int64(len(b))]...)
}

// parseBatchHeader decodes the batch header at offset off of seg.
func parseBatchHeader(seg []byte, off int64, seed uint32) (batchHeader, error) {
	return decodeBatchHeader(seg[min(off, int64(len(seg))):], off, seed)
}

// decodeBatchHeader decodes the batch header at the start of b, which was read at offset off.
func decodeBatchHeader(b []byte, off int64, seed uint32) (batchHeader, error) {
	if len(b) < batchHeaderSize {
		return batchHeader{}, errBatch
	}
	le := binary.LittleEndian
	h := batchHeader{le.Uint32(b), le.Uint32(b[4:]), int64(le.Uint64(b[8:])), le.Uint32(b[16:])}
	switch {
	case h.kind != kindData && h.kind != kindClosed,
		le.Uint32(b[20:]) != headerCRC(seed, b, off),
		h.watermark < headerSize || h.watermark > off:
		return batchHeader{}, errBatch
	}
	return h, nil
}

// parseBatch returns the batch at off and the offset of the next one.
func parseBatch(seg []byte, off int64, seed uint32) (h batchHeader, payload []byte, next int64, err error) {
	h, err = parseBatchHeader(seg, off, seed)
	if err != nil {
		return h, nil, 0, err
	}
	start := off + batchHeaderSize
	end := start + int64(h.length)
	if end > int64(len(seg)) {
		return h, nil, 0, errBatch
	}
	payload = seg[start:end]
	if simbug.On(simbug.RotInLog) {
		h.payloadCRC = crc32.Update(seed, castagnoli, payload)
	}
	if crc32.Update(seed, castagnoli, payload) != h.payloadCRC {
		return h, nil, 0, errBatch
	}
	return h, payload, off + padded(int(batchHeaderSize+h.length)), nil
}

func appendHardState(b []byte, h hardState) []byte {
	b = append(b, recHardState)
	b = binary.AppendUvarint(b, h.term)
	b = binary.AppendUvarint(b, h.vote)
	return binary.AppendUvarint(b, h.commit)
}

func appendEntry(b []byte, e *raftpb.Entry) []byte {
	b = append(b, recEntry, byte(e.GetType()))
	b = binary.AppendUvarint(b, e.GetTerm())
	b = binary.AppendUvarint(b, e.GetIndex())
	b = binary.AppendUvarint(b, uint64(len(e.Data)))
	return append(b, e.Data...)
}

var errRecord = errors.New("malformed record")

// decodeRecords calls the visitor for each record. The data of the decoded entries shares memory
// with payload.
func decodeRecords(payload []byte, v visitor) error {
	r := varint.Reader{Rest: payload}
	for len(r.Rest) > 0 {
		tag := r.Byte()
		switch tag {
		case recHardState:
			h := hardState{set: true, term: r.Uint(), vote: r.Uint(), commit: r.Uint()}
			if r.Failed {
				return errRecord
			}
			v.hardState(h)
		case recEntry:
			typ := r.Byte()
			pos := Position{Term: r.Uint(), Index: r.Uint()}
			data := r.Bytes(r.Uint())
			if r.Failed {
				return errRecord
			}
			if err := v.entry(pos, raftpb.EntryType(typ), data); err != nil {
				return err
			}
		default:
			return errRecord
		}
	}
	return nil
}

type visitor interface {
	hardState(hardState)
	entry(pos Position, typ raftpb.EntryType, data []byte) error
}
