"""The one judgement of health: of regions, of the items that users see, and of what a machine's failure would lose."""
