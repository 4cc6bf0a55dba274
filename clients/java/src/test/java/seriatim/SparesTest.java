package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;

import org.junit.Test;

import java.util.List;

/** The pool of spares and the end of a reply, without a server. */
public final class SparesTest {
    private static final TableOptions PLAIN = TableOptions.defaults();
    private static final TableOptions LABELLED = PLAIN.withLabel("other");

    private final Spares spares = new Spares();

    private static Frames.Reply reply(int op, int flags, Encoder body) {
        Frames frames = new Frames();
        frames.space().put(Peer.frame(op, flags, 1, body.toArray()));
        return frames.next();
    }

    private static Frames.Reply chained(Encoder body) {
        return reply(Op.TRANSACTION.replyCode(), Frames.CHAINED, body);
    }

    /** The call reads only the usual body. */
    @Test
    public void spareIsTakenOffTheEndOfAReply() {
        Frames.Reply reply = chained(new Encoder().u8(0).u64(7));
        assertEquals(7, reply.takeSpare(true));
        assertEquals(1, reply.bodyFor(Op.TRANSACTION).remaining());
    }

    /** Not asked for, without a pointer, too short, and in an error frame. */
    @Test
    public void malformedSparesAreRefused() {
        Class<MalformedReplyException> type = MalformedReplyException.class;
        assertThrows(type, () -> chained(new Encoder().u8(0).u64(7)).takeSpare(false));
        assertThrows(type, () -> chained(new Encoder().u8(0).u64(0)).takeSpare(true));
        assertThrows(type, () -> chained(new Encoder().u8(1)).takeSpare(true));
        assertThrows(type, () -> reply(Frames.ERROR, Frames.CHAINED, new Encoder().u64(7)));
    }

    /** One timer serves all options. */
    @Test
    public void sparesOfAllOptionsExpireInTheirOrder() {
        long first = spares.add(LABELLED, 1);
        spares.add(PLAIN, 2);
        assertEquals(first, spares.nextExpiry());
        assertEquals(List.of(), spares.removeExpired(first - 1));
        assertEquals(List.of(1L, 2L), spares.removeExpired(Time.NEVER).stream().sorted().toList());
        assertEquals(Time.NEVER, spares.nextExpiry());
    }

    /** The limit counts the spares of other options too. */
    @Test
    public void fullPoolAsksForNoMore() {
        for (long pointer = 1; pointer <= 4096; pointer++) {
            spares.add(LABELLED, pointer);
        }
        spares.noteCommit(PLAIN, false);
        assertEquals(Spares.Plan.NONE, spares.take(PLAIN));
    }
}
