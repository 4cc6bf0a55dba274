package seriatim;

import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;

/**
 * Reports what no caller can be told, to the platform logger "seriatim". An error may quote a job's
 * payload or other foreign text, so its control characters are escaped.
 */
final class Log {
    /** Stands in for an error in the log, and prints like it. */
    private static final class Escaped extends Exception {
        private static final long serialVersionUID = 1L;

        Escaped(Throwable original, Throwable cause, List<Throwable> suppressed) {
            super(Text.escaped(original.toString()), cause);
            setStackTrace(original.getStackTrace());
            suppressed.forEach(this::addSuppressed);
        }

        @Override
        public String toString() {
            return getMessage();
        }
    }

    private Log() {}

    static void warn(String message, Throwable error) {
        log(System.Logger.Level.WARNING, message, error);
    }

    static void debug(String message, Throwable error) {
        log(System.Logger.Level.DEBUG, message, error);
    }

    private static void log(System.Logger.Level level, String message, Throwable error) {
        Set<Throwable> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        System.getLogger("seriatim").log(level, Text.escaped(message), printable(error, seen));
    }

    /**
     * The error itself if it needs no escaping, because a handler may look at its type. Null if it
     * was seen before, because causes can form a cycle.
     */
    private static Throwable printable(Throwable error, Set<Throwable> seen) {
        if (error == null || !seen.add(error)) {
            return null;
        }
        Throwable cause = printable(error.getCause(), seen);
        String text = error.toString() + error.getMessage();
        boolean isClean = cause == error.getCause() && text.equals(Text.escaped(text));
        List<Throwable> suppressed = new ArrayList<>();
        for (Throwable original : error.getSuppressed()) {
            Throwable shown = printable(original, seen);
            isClean &= shown == original;
            if (shown != null) {
                suppressed.add(shown);
            }
        }
        return isClean ? error : new Escaped(error, cause, suppressed);
    }
}
