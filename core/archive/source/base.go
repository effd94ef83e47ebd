package source

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// BaseInfo describes the state in a base.
type BaseInfo struct {
	Index             uint64 // of the last entry applied; never below the guard's index
	Revision, MaxTime int64
	Size              int64 // bytes written, including the digest at the end
	History           historyid.ID
}

// Base writes a snapshot of the member's state to w, and verifies its digest. The member refuses
// unless its log holds the guard; the zero anchor disables that check. After an error, the caller
// must discard what was written.
func Base(ctx context.Context, conn grpc.ClientConnInterface, guard archive.Anchor, w io.Writer) (BaseInfo, error) {
	c, err := open(ctx, musterpb.NewBackupClient(conn).Base, guard)
	if err != nil {
		return BaseInfo{}, err
	}
	defer c.cancel()
	r, err := c.receive(guard.Index)
	if err != nil {
		return BaseInfo{}, err
	}
	info := BaseInfo{Index: r.Applied, Revision: r.Revision, MaxTime: r.MaxTime, Size: r.Size, History: historyOf(r)}
	hash, digest := sha256.New(), []byte(nil)
	for left := info.Size; ; {
		if int64(len(r.Data)) > left {
			return BaseInfo{}, fmt.Errorf("the member sent more than the %d bytes that it announced", info.Size)
		}
		if _, err := w.Write(r.Data); err != nil {
			return BaseInfo{}, err
		}
		content := min(int64(len(r.Data)), max(left-sha256.Size, 0))
		hash.Write(r.Data[:content])
		digest = append(digest, r.Data[content:]...)
		if left -= int64(len(r.Data)); left == 0 {
			break
		}
		if r, err = c.receive(guard.Index); err != nil {
			return BaseInfo{}, err
		}
	}
	if !bytes.Equal(hash.Sum(nil), digest) {
		return BaseInfo{}, errors.New("the member's snapshot does not match its digest")
	}
	return info, nil
}
