"""Text for people: translations and the formatting of sizes."""
