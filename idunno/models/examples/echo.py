# Answers as the echo model of Boat's manual, which shows the bytes
# that it got: Hello becomes b'Hello'.
def predict(batch: list[str]) -> list[str]:
    return [str(text.encode()) for text in batch]
