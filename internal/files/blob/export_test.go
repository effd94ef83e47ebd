package blob

// SetPartSize makes an S3 store upload objects above size in parts. It has no effect on a folder.
func SetPartSize(s Store, size int64) {
	if b, ok := s.(*bucket); ok {
		b.partSize = size
	}
}
