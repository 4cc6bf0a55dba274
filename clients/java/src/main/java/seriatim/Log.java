package seriatim;

/** Reports what no caller can be told, to the platform logger "seriatim". */
final class Log {
    private Log() {}

    static void warn(String message, Throwable error) {
        System.getLogger("seriatim").log(System.Logger.Level.WARNING, message, error);
    }

    static void debug(String message, Throwable error) {
        System.getLogger("seriatim").log(System.Logger.Level.DEBUG, message, error);
    }
}
