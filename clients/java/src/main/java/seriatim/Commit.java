package seriatim;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;

/** A committed transaction in the feed. */
public final class Commit {
    /** The kinds of change. */
    public enum Kind {
        /** The key has a new value, also by {@code setCounter}. */
        PUT,
        /** The key was removed. */
        DELETE,
        /** An amount was added to the counter. */
        ADD
    }

    /** The change of one key. Only a put has a value. */
    public static final class Change extends TableEntry {
        private final Kind kind;
        private final String table;
        private final long amount;

        private Change(Kind kind, String table, Decoder in) {
            super(in.sized(), kind == Kind.PUT ? in.sized() : null);
            this.kind = kind;
            this.table = table;
            amount = kind == Kind.ADD ? in.u64() : 0;
        }

        /** The kind of change. */
        public Kind kind() {
            return kind;
        }

        /** The key's table. */
        public String table() {
            return table;
        }

        /** The sum of the transaction's adds, or 0 for another kind. */
        public long amount() {
            return amount;
        }

        @Override
        public String toString() {
            return kind
                    + " "
                    + Text.printable(table)
                    + " "
                    + super.toString()
                    + (kind == Kind.ADD ? " " + amount : "");
        }
    }

    /** A message from {@link TableTransaction#emit}. */
    public static final class Message {
        private final String topic;
        private final byte[] payload;

        private Message(Decoder in) {
            topic = in.text();
            payload = in.sized();
        }

        /** The topic. */
        public String topic() {
            return topic;
        }

        /** The payload, as text. */
        public String payload() {
            return Text.of(payload);
        }

        /** The payload. The array is the caller's, and the same at each call. */
        public byte[] payloadBytes() {
            return payload;
        }

        @Override
        public String toString() {
            return Text.printable(topic) + ": " + Text.show(payload);
        }
    }

    /** The removal of all rows of a table. */
    public static final class Cleared {
        private final String table;
        private final boolean dropped;

        private Cleared(String table, boolean dropped) {
            this.table = table;
            this.dropped = dropped;
        }

        /** The table. */
        public String table() {
            return table;
        }

        /** Whether the table was dropped. Otherwise it was emptied, and keeps its kind. */
        public boolean isDropped() {
            return dropped;
        }

        @Override
        public String toString() {
            return (dropped ? "dropped " : "emptied ") + Text.printable(table);
        }
    }

    /** The place of a piece in a commit that was too much for one transaction of a consumer. */
    public static final class Piece {
        private final long number;
        private final boolean last;

        private Piece(Decoder in) {
            number = in.varint();
            last = in.u8() != 0;
        }

        /** The first piece of a commit has the number 1. */
        public long number() {
            return number;
        }

        /** Whether the piece completes its commit. */
        public boolean isLast() {
            return last;
        }

        @Override
        public String toString() {
            return "piece " + number + (last ? ", the last" : "");
        }
    }

    private static final int ORDINARY = 0;
    private static final int EMPTIED = 1;
    private static final int DROPPED = 2;
    private static final int COPY = 3;
    private static final int PIECE = 4;

    private final String position;
    private final long id;
    private final Instant time;
    private final String label;
    private final String tokenName;
    private final List<Change> changes = new ArrayList<>();
    private final List<Message> messages = new ArrayList<>();
    private final Cleared cleared;
    private final boolean copy;
    private final Piece piece;

    Commit(Decoder in, boolean extended) {
        String[] positionAndToken = in.text().split(" ", 2);
        position = positionAndToken[0];
        tokenName = positionAndToken.length == 2 ? positionAndToken[1] : "";
        id = in.u64();
        time = Instant.ofEpochMilli(in.varint());
        label = in.text();
        for (int left = in.count(); left > 0; left--) {
            int kind = in.u8();
            if (kind == Write.EMIT) {
                messages.add(new Message(in));
            } else if (kind <= Write.ADD) {
                changes.add(new Change(Kind.values()[kind], in.text(), in));
            } else {
                throw Decoder.malformed("a write of kind " + kind);
            }
        }
        int sort = extended ? in.u8() : ORDINARY;
        if (sort > PIECE) {
            throw Decoder.malformed("a commit of kind " + sort);
        }
        copy = sort == COPY;
        piece = sort == PIECE ? new Piece(in) : null;
        cleared =
                sort == EMPTIED || sort == DROPPED ? new Cleared(in.text(), sort == DROPPED) : null;
    }

    /** Whether it stands for no transaction, and only says how far a filter has passed over. */
    boolean isOnlyAPosition() {
        return id == 0 && changes.isEmpty() && messages.isEmpty() && cleared == null;
    }

    /** The position to store or acknowledge once this commit is processed. */
    public String position() {
        return position;
    }

    /** The transaction's write pointer. */
    public long id() {
        return id;
    }

    /** The time of the commit. */
    public Instant time() {
        return time;
    }

    /** The transaction's label, or the empty string. */
    public String label() {
        return label;
    }

    /** The name of the token that has made the commit, or the empty string. */
    public String tokenName() {
        return tokenName;
    }

    /** One change for each key. */
    public List<Change> changes() {
        return Collections.unmodifiableList(changes);
    }

    /** The messages, in the order in which they were emitted. */
    public List<Message> messages() {
        return Collections.unmodifiableList(messages);
    }

    /**
     * The table that this commit has emptied or dropped, in which case it has no changes. Only a
     * reader with {@link FeedFilter#withDrops} gets such a commit.
     */
    public Optional<Cleared> cleared() {
        return Optional.ofNullable(cleared);
    }

    /** Whether it is no transaction, but has rows of a consumer's first copy, as puts. */
    public boolean isCopy() {
        return copy;
    }

    /**
     * Present if a consumer gets only some of the commit's changes and messages now. All pieces of
     * a commit have the same position.
     */
    public Optional<Piece> piece() {
        return Optional.ofNullable(piece);
    }

    @Override
    public String toString() {
        String content = cleared == null ? changes + ", " + messages : cleared.toString();
        return "Commit[" + position + ", " + content + "]";
    }
}
