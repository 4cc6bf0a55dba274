package seriatim

const (
	selectorsMax = 256

	selectorPrefix      = 0
	selectorTuplePrefix = 1
	selectorTopic       = 2

	followFlagDrops  = 1
	followFlagNoCopy = 2
	followFlagPieces = 4
)

// A FeedOption chooses what [DB.FollowWith] or [DB.Consume] gets from the feed. The options whose names start with From add up: the
// consumer gets what any of them selects, and the server leaves out the rest. Without such an option, it gets everything.
type FeedOption func(*feedFilter) error

type feedFilter struct {
	flags      byte
	selectors  []byte // encoded
	count      int    // of the selectors
	isNarrowed bool   // an option was given that selects something, even if with an empty list
}

// FromTables selects the changes of these tables.
func FromTables(tables ...string) FeedOption { return selectNames(selectorPrefix, tables) }

// FromTopics selects the messages of these topics.
func FromTopics(topics ...string) FeedOption { return selectNames(selectorTopic, topics) }

// FromPrefix selects the changes of a table's keys that start with prefix.
func FromPrefix(table, prefix string) FeedOption {
	return func(f *feedFilter) error { return f.add(selectorPrefix, table, prefix) }
}

// FromTuplePrefix selects the changes of a table's keys that are tuples and start with these elements.
func FromTuplePrefix(table string, elements ...any) FeedOption {
	prefix := Key(elements...)
	return func(f *feedFilter) error { return f.add(selectorTuplePrefix, table, prefix) }
}

// Drops declares that the consumer handles [ChangeEmpty] and [ChangeDrop]. Any other consumer would keep the rows of a table that was
// emptied or dropped, and therefore gets a [FeedError] with [FeedCleared] at that commit.
func Drops() FeedOption {
	return func(f *feedFilter) error {
		f.flags |= followFlagDrops
		return nil
	}
}

func selectNames(selector byte, names []string) FeedOption {
	return func(f *feedFilter) error {
		f.isNarrowed = true
		for _, name := range names {
			if err := f.add(selector, name, ""); err != nil {
				return err
			}
		}
		return nil
	}
}

func (f *feedFilter) add(selector byte, name, prefix string) error {
	f.selectors = appendText(append(f.selectors, selector), name)
	if selector != selectorTopic {
		f.selectors = appendText(f.selectors, prefix)
	}
	f.count++
	return checkKeys(name, prefix)
}

func (f *feedFilter) apply(option FeedOption) error {
	if option == nil {
		return errorf(ErrInvalidArgument, "an option is nil")
	}
	return option(f)
}

// encode returns the flags and the selectors of an extended Follow.
func (f *feedFilter) encode() ([]byte, error) {
	if f.isNarrowed && f.count == 0 {
		return nil, errorf(ErrInvalidArgument, "the filter selects nothing: name a table or a topic, or leave the option out to get everything")
	} else if f.count > selectorsMax {
		return nil, errorf(ErrInvalidArgument, "the filter has %d tables, prefixes and topics: use at most %d", f.count, selectorsMax)
	}
	return append(appendVarint([]byte{f.flags}, uint64(f.count)), f.selectors...), nil
}
