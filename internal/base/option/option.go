// Package option lets Muster's own code pass a setting to a public package without an exported
// name there. The public package declares its option type with a second, internal type:
//
//	type Option option.Of[Mutex, hold.Hooks]
//
// Its users get options from its With functions, and Muster's code can add
//
//	option.Internal[lock.Option](hooks)
package option

// Of is the underlying type of an option that either changes a T or carries an internal setting I.
type Of[T, I any] struct {
	apply    func(*T)
	internal *I
}

// Type matches the types that are declared as Of[T, I].
type Type[T, I any] interface {
	~struct {
		apply    func(*T)
		internal *I
	}
}

// New returns an option that calls apply.
func New[O Type[T, I], T, I any](apply func(*T)) O { return O{apply: apply} }

// Internal returns an option that carries an internal setting.
func Internal[O Type[T, I], T, I any](setting I) O { return O{internal: &setting} }

// IsZero reports whether opt was not made by [New] or [Internal].
func IsZero[O Type[T, I], T, I any](opt O) bool {
	o := Of[T, I](opt)
	return o.apply == nil && o.internal == nil
}

// Apply applies opts to target in order. It returns the last internal setting among them, or the
// zero value.
func Apply[O Type[T, I], T, I any](target *T, opts []O) (setting I) {
	for _, opt := range opts {
		if o := Of[T, I](opt); o.internal != nil {
			setting = *o.internal
		} else {
			o.apply(target)
		}
	}
	return setting
}
