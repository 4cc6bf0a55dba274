/** The client of Seriatim, a transaction sequencer. Start at {@link seriatim.Client}. */
module seriatim {
    exports seriatim;
}
