package seriatim.phoenix;

/** A scenario, or a part of one. It fails by throwing. */
interface Step {
    void run() throws Exception;
}
